"""The client matrix: real S3 clients, each in its own process, behind one set of operations."""
