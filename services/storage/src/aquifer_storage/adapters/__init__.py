"""Object store adapters and the RemoteStorageManager plugins built on them."""
