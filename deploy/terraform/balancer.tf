# The optional Network Load Balancer. AWS charges for every byte that passes through it.

locals {
  balancer_count = var.load_balancer ? 1 : 0
}

resource "aws_lb" "s3" {
  count              = local.balancer_count
  name               = var.name
  internal           = true
  load_balancer_type = "network"
  subnets            = var.subnet_ids
  security_groups    = aws_security_group.balancer[*].id

  # A client gets the address in its own zone while that zone has a ready node, and that address uses only those nodes.
  dns_record_client_routing_policy = "availability_zone_affinity"
  enable_cross_zone_load_balancing = false
}

resource "aws_lb_target_group" "port" {
  for_each             = var.load_balancer ? local.client_ports : {}
  name                 = each.key == "s3" ? var.name : "${substr(var.name, 0, 26)}-${each.key}"
  vpc_id               = var.vpc_id
  protocol             = "TCP"
  port                 = each.value
  deregistration_delay = 60

  # Keeps a client on one node of a zone.
  stickiness {
    type = "source_ip"
  }

  health_check {
    protocol            = "HTTP"
    port                = 9001
    path                = "/readyz"
    interval            = 5
    timeout             = 3
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }

  # A draining node fails its health check but finishes its requests.
  target_health_state {
    enable_unhealthy_connection_termination = false
  }

  lifecycle {
    # Makes Terraform detach this group from the Auto Scaling group before deleting it.
    create_before_destroy = true
  }
}

resource "aws_lb_listener" "port" {
  for_each          = aws_lb_target_group.port
  load_balancer_arn = aws_lb.s3[0].arn
  protocol          = "TCP"
  port              = each.value.port

  default_action {
    type             = "forward"
    target_group_arn = each.value.arn
  }
}

resource "aws_security_group" "balancer" {
  count       = local.balancer_count
  name_prefix = "${var.name}-balancer-"
  vpc_id      = var.vpc_id

  dynamic "ingress" {
    for_each = local.client_ports
    content {
      description = ingress.key == "s3" ? "S3 clients" : "Catalog or NBD clients"
      protocol    = "tcp"
      from_port   = ingress.value
      to_port     = ingress.value
      cidr_blocks = var.client_cidrs
    }
  }

  dynamic "egress" {
    for_each = local.client_ports
    content {
      description = egress.key == "s3" ? "Requests and health checks" : "Requests"
      protocol    = "tcp"
      from_port   = egress.value
      to_port     = egress.key == "s3" ? 9001 : egress.value
      cidr_blocks = ["0.0.0.0/0"]
    }
  }

  lifecycle {
    # Makes Terraform take this group out of the nodes' rules before deleting it. AWS refuses the other order.
    create_before_destroy = true
  }
}

moved {
  from = aws_lb.s3
  to   = aws_lb.s3[0]
}

moved {
  from = aws_lb_target_group.s3
  to   = aws_lb_target_group.port["s3"]
}

moved {
  from = aws_lb_listener.s3
  to   = aws_lb_listener.port["s3"]
}

moved {
  from = aws_security_group.balancer
  to   = aws_security_group.balancer[0]
}
