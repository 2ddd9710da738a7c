"""Record delivery to share groups at the partition leader (KIP-932)."""
