"""Everything outside the product: time, processes, the network, disks, the bucket, PostgreSQL and the terminal."""
