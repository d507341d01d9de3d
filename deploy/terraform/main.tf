# An Auto Scaling group of Nilas nodes on instance-store NVMe. Clients reach them by DNS names (dns.tf) or through a
# load balancer (balancer.tf).

terraform {
  required_version = ">= 1.7"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.0"
    }
  }
}

locals {
  is_cluster = contains(keys(var.secret_arns), "cluster-secret")
  has_store  = strcontains(var.extra_config, "write_back")
  has_dns    = var.dns_domain != null

  programs = concat(["configure.py", "lifecycle.py"], local.has_dns ? ["register.py"] : [])
  user_data = templatefile("${path.module}/user-data.sh.tftpl", {
    region              = data.aws_region.current.region
    endpoint            = "https://s3.${data.aws_region.current.region}.${data.aws_partition.current.dns_suffix}"
    memory_mib          = data.aws_ec2_instance_type.node.memory_size
    vcpus               = data.aws_ec2_instance_type.node.default_vcpus
    storage_gb          = data.aws_ec2_instance_type.node.total_instance_storage
    buckets             = var.buckets
    read_only           = var.read_only
    package             = var.package
    secret_arns         = var.secret_arns
    extra_config        = var.extra_config
    is_cluster          = local.is_cluster
    node_group          = aws_security_group.node.id
    dns                 = one([for zone in aws_route53_zone.nodes : { domain = var.dns_domain, hosted_zone = zone.zone_id }])
    balancer_host       = local.has_dns ? "" : join("", aws_lb.s3[*].dns_name)
    catalog_proxy_ports = var.catalog_proxy_ports
    nbd_port            = var.nbd ? local.nbd_port : null
    programs            = { for name in local.programs : name => file("${path.module}/${name}") }
  })
}

data "aws_region" "current" {}

data "aws_partition" "current" {}

data "aws_ec2_instance_type" "node" {
  instance_type = var.instance_type

  lifecycle {
    postcondition {
      condition     = self.instance_storage_supported && self.memory_size >= 8192
      error_message = "Choose an instance_type with local NVMe storage and 8 GiB of memory or more, such as i4i.xlarge."
    }
  }
}

resource "aws_launch_template" "node" {
  name_prefix            = "${var.name}-"
  image_id               = var.ami_id
  instance_type          = var.instance_type
  vpc_security_group_ids = [aws_security_group.node.id]

  # User data is limited to 16 KiB, and cloud-init decompresses it.
  user_data = base64gzip(local.user_data)

  iam_instance_profile {
    arn = aws_iam_instance_profile.node.arn
  }

  metadata_options {
    http_endpoint = "enabled"
    http_tokens   = "required"
  }

  # Secrets are kept on the root volume.
  block_device_mappings {
    device_name = "/dev/xvda"
    ebs {
      encrypted   = true
      volume_type = "gp3"
    }
  }

  lifecycle {
    precondition {
      condition     = length(base64gzip(local.user_data)) * 3 / 4 <= 16384
      error_message = "Shorten extra_config: the compressed user data exceeds the 16 KiB that EC2 allows."
    }
    precondition {
      condition     = length(var.catalog_proxy_ports) == 0 || local.is_cluster || can(var.secret_arns["session-secret"]) || strcontains(var.extra_config, "session_secret")
      error_message = "Add cluster-secret or session-secret to secret_arns: every node must accept the sessions that a catalog proxy issues."
    }
    precondition {
      condition     = length(var.catalog_proxy_ports) == 0 || strcontains(var.extra_config, "certificate") || strcontains(var.extra_config, "proxy_plain_http")
      error_message = "Add [tls] to extra_config, or proxy_plain_http = true to each proxied catalog: engines send their tokens to a catalog proxy."
    }
    precondition {
      condition     = !var.nbd || (local.has_store && strcontains(var.extra_config, "client_ca_bundle"))
      error_message = "For nbd, set [write_back], [tls], block.location and block.client_ca_bundle in extra_config: NBD has no authentication but client certificates."
    }
  }
}

resource "aws_autoscaling_group" "node" {
  name_prefix         = "${var.name}-"
  min_size            = var.instance_count
  desired_capacity    = var.instance_count
  max_size            = var.instance_count + 1
  vpc_zone_identifier = var.subnet_ids
  target_group_arns   = [for group in aws_lb_target_group.port : group.arn]

  # Not "ELB": a node that drains or is cut off fails /readyz while its store is still needed. See lifecycle.py.
  health_check_type         = "EC2"
  health_check_grace_period = 300

  # A replacement starts first, so that the old node has a member to hand over to.
  instance_maintenance_policy {
    min_healthy_percentage = 100
    max_healthy_percentage = 110
  }

  launch_template {
    id      = aws_launch_template.node.id
    version = aws_launch_template.node.latest_version
  }

  instance_refresh {
    strategy = "Rolling"
    preferences {
      min_healthy_percentage = 100
      # 100 replaces one instance at a time.
      max_healthy_percentage = local.has_store ? 100 : 110
    }
  }

  tag {
    key                 = "Name"
    value               = var.name
    propagate_at_launch = true
  }

  depends_on = [aws_iam_role_policy.node]

  lifecycle {
    # The module does not generate the secret, because the Terraform state would then hold it.
    precondition {
      condition     = var.instance_count <= 1 || local.is_cluster || var.independent_nodes
      error_message = "Several nodes must form a cluster: store the output of `openssl rand -hex 32` in Secrets Manager, and add it to secret_arns as cluster-secret. Or set independent_nodes = true for caches that do not see each other's writes at once."
    }
    precondition {
      condition     = !(local.is_cluster && var.independent_nodes)
      error_message = "Set either independent_nodes or cluster-secret in secret_arns, not both."
    }
    precondition {
      condition     = !local.is_cluster || var.instance_count <= 58
      error_message = "Set instance_count to 58 or less: a cluster has at most 64 members, and a refresh adds 10%."
    }
    precondition {
      condition     = !local.has_dns || var.instance_count <= 90
      error_message = "Set instance_count to 90 or less: Route 53 allows 100 records of one name, and a refresh adds 10%."
    }
  }
}
