"""Google Cloud Storage and Azure Blob Storage. Only `gcs` and `azure_blob` need their extras.

They use the clouds' own libraries. obstore 0.12.1 lists only whole folders, holds a create-only
write in memory, and cannot write to fake-gcs-server.
"""
