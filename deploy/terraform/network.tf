locals {
  # The other ports are their own keys, so that a changed port gets a new listener and target group.
  client_ports = merge(
    { s3 = 9000 },
    { for port in concat(values(var.catalog_proxy_ports), var.nbd ? [local.nbd_port] : []) : tostring(port) => port },
  )
  nbd_port = 10809
}

resource "aws_security_group" "node" {
  name_prefix = "${var.name}-node-"
  vpc_id      = var.vpc_id

  dynamic "ingress" {
    for_each = local.client_ports
    content {
      description     = "Requests"
      protocol        = "tcp"
      from_port       = ingress.value
      to_port         = ingress.value
      security_groups = aws_security_group.balancer[*].id
      cidr_blocks     = local.has_dns ? var.client_cidrs : []
    }
  }

  ingress {
    description     = "Health checks and administration"
    protocol        = "tcp"
    from_port       = 9001
    to_port         = 9001
    security_groups = aws_security_group.balancer[*].id
    cidr_blocks     = var.admin_cidrs
    # An instance whose node is down asks the other members whether they need its store, and register.py probes all nodes.
    self = local.is_cluster || local.has_dns
  }

  dynamic "ingress" {
    for_each = local.is_cluster ? [9002] : []
    content {
      description = "Other members of the cluster"
      protocol    = "tcp"
      from_port   = ingress.value
      to_port     = ingress.value
      self        = true
    }
  }

  egress {
    description = "Origin, catalogs and package mirrors"
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}
