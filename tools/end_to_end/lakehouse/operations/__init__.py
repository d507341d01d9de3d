"""Times every S3 operation through a node, beside direct requests and nginx, and counts what each costs the origin."""
