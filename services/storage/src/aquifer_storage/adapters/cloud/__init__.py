"""Google Cloud Storage and Azure Blob Storage. Only `gcs` and `azure_blob` need their extras."""
