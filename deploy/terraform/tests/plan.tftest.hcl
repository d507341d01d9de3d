mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "eu-central-1" }
  }
  mock_data "aws_partition" {
    defaults = { partition = "aws", dns_suffix = "amazonaws.com" }
  }
  mock_data "aws_ec2_instance_type" {
    defaults = { instance_storage_supported = true, memory_size = 32768, default_vcpus = 4, total_instance_storage = 937 }
  }
  mock_resource "aws_iam_instance_profile" {
    defaults = { arn = "arn:aws:iam::123456789012:instance-profile/nilas" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-1" }
  }
  mock_data "aws_subnet" {
    defaults = { availability_zone = "eu-central-1a" }
  }
  mock_resource "aws_route53_zone" {
    defaults = { arn = "arn:aws:route53:::hostedzone/Z1", zone_id = "Z1" }
  }
  mock_resource "aws_lb" {
    defaults = { dns_name = "balancer.test", arn = "arn:aws:elasticloadbalancing:eu-central-1:123456789012:loadbalancer/net/nilas/1" }
  }
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-central-1:123456789012:targetgroup/nilas/1" }
  }
}

variables {
  vpc_id       = "vpc-1"
  subnet_ids   = ["subnet-1"]
  client_cidrs = ["10.0.0.0/8"]
  ami_id       = "ami-1"
  buckets      = ["lake"]
  package      = { bucket = "packages", key = "nilas.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
  secret_arns  = { "credentials.toml" = "arn:a", "admin-token" = "arn:b" }

  instance_count = 1
}

run "budgets_follow_the_instance_type" {
  assert {
    condition     = alltrue([for size in ["16384MiB", "$((796 /"] : strcontains(local.user_data, size)])
    error_message = "The data budgets are not 50% of memory and 85% of storage."
  }
}

run "a_read_only_role_cannot_write" {
  command = plan
  variables {
    read_only = true
  }
  assert {
    condition     = !strcontains(aws_iam_role_policy.node.policy, "PutObject")
    error_message = "The role can write."
  }
}

run "several_nodes_need_a_cluster_secret" {
  command = plan
  variables {
    instance_count = 2
  }
  expect_failures = [aws_autoscaling_group.node]
}

run "a_cluster_is_not_independent" {
  command = plan
  variables {
    independent_nodes = true
    secret_arns       = { "credentials.toml" = "arn:a", "admin-token" = "arn:b", "cluster-secret" = "arn:c" }
  }
  expect_failures = [aws_autoscaling_group.node]
}

run "independent_nodes_have_no_peer_port" {
  variables {
    instance_count    = 2
    independent_nodes = true
  }
  assert {
    condition     = length(aws_security_group.node.ingress) == 2 && !strcontains(aws_iam_role_policy.node.policy, "ec2:")
    error_message = "The peer port is open, or the role can list instances."
  }
}

run "a_cluster_opens_the_peer_port_to_its_members_only" {
  variables {
    instance_count = 2
    secret_arns    = { "credentials.toml" = "arn:a", "admin-token" = "arn:b", "cluster-secret" = "arn:c" }
  }
  assert {
    condition     = one([for rule in aws_security_group.node.ingress : rule.self && rule.cidr_blocks == null if rule.to_port == 9002])
    error_message = "The peer port is not limited to the nodes' own security group."
  }
  assert {
    condition     = strcontains(aws_iam_role_policy.node.policy, "ec2:DescribeInstances") && strcontains(local.user_data, aws_security_group.node.id)
    error_message = "An instance cannot look up its peers."
  }
}

run "only_the_hook_releases_a_store" {
  variables {
    secret_arns  = { "credentials.toml" = "arn:a", "admin-token" = "arn:b", "cluster-secret" = "arn:c" }
    extra_config = "[write_back]"
  }
  assert {
    condition     = aws_autoscaling_group.node.health_check_type == "EC2"
    error_message = "The group terminates a node that fails /readyz."
  }
  assert {
    condition     = aws_autoscaling_lifecycle_hook.terminate.heartbeat_timeout * 100 >= 48 * 3600
    error_message = "Heartbeats cannot keep an instance for 48 hours."
  }
  assert {
    condition     = one([for rule in aws_security_group.node.ingress : rule.self if rule.to_port == 9001])
    error_message = "An instance cannot ask its peers for their status."
  }
}

run "clients_stay_in_their_zone" {
  command = plan
  assert {
    condition     = aws_lb.s3[0].dns_record_client_routing_policy == "availability_zone_affinity" && !aws_lb.s3[0].enable_cross_zone_load_balancing
    error_message = "The load balancer sends clients to other zones."
  }
}

run "the_admin_token_is_required" {
  command = plan
  variables {
    secret_arns = { "credentials.toml" = "arn:a" }
  }
  expect_failures = [var.secret_arns]
}

run "the_inputs_of_earlier_releases_keep_the_balancer" {
  assert {
    condition     = output.endpoint == "balancer.test:9000" && aws_lb_target_group.port["s3"].name == "nilas" && length(aws_autoscaling_group.node.target_group_arns) == 1
    error_message = "The balancer is gone, renamed or without targets."
  }
  assert {
    condition     = length(aws_route53_zone.nodes) == 0 && alltrue([for rule in aws_security_group.node.ingress : length(rule.cidr_blocks) == 0])
    error_message = "There is a hosted zone, or clients can reach the nodes directly."
  }
}

run "both_ways_work_during_a_switch" {
  variables {
    dns_domain = "nilas.internal"
  }
  assert {
    condition     = output.endpoint == "balancer.test:9000" && output.zone_endpoints == { eu-central-1a = "eu-central-1a.nilas.internal:9000" }
    error_message = "An endpoint is missing."
  }
  assert {
    condition     = one([for rule in aws_security_group.node.ingress : length(rule.security_groups) == 1 && toset(rule.cidr_blocks) == toset(var.client_cidrs) if rule.to_port == 9000])
    error_message = "The S3 port is not open to both the balancer and the clients."
  }
}

run "names_replace_the_balancer" {
  variables {
    dns_domain    = "nilas.internal"
    load_balancer = false
  }
  assert {
    condition     = length(aws_lb.s3) + length(aws_lb_target_group.port) + length(aws_security_group.balancer) == 0 && output.endpoint == "any.nilas.internal:9000"
    error_message = "A part of the balancer is left."
  }
  assert {
    condition     = one([for it in jsondecode(aws_iam_role_policy.node.policy).Statement : it.Resource if strcontains(jsonencode(it.Action), "route53:")]) == aws_route53_zone.nodes[0].arn
    error_message = "The role's rights in Route 53 are not limited to the module's hosted zone."
  }
  assert {
    condition     = strcontains(aws_iam_role_policy.node.policy, "ec2:DescribeInstances") && one([for rule in aws_security_group.node.ingress : rule.self if rule.to_port == 9001])
    error_message = "An instance cannot check the others."
  }
  assert {
    condition     = length(aws_launch_template.node.user_data) * 3 / 4 <= 12 * 1024
    error_message = "Less than 4 KiB of user data is left for the compressed extra_config."
  }
}

run "clients_need_a_way_in" {
  command = plan
  variables {
    load_balancer = false
  }
  expect_failures = [output.endpoint]
}

run "the_proxy_and_nbd_are_open_to_clients_both_ways" {
  variables {
    dns_domain          = "nilas.internal"
    secret_arns         = { "credentials.toml" = "arn:a", "admin-token" = "arn:b", "session-secret" = "arn:c" }
    catalog_proxy_ports = { lake = 8181 }
    nbd                 = true
    extra_config        = "[tls]\ncertificate = 'node.pem'\n[write_back]\n[block]\nclient_ca_bundle = 'ca.pem'"
  }
  assert {
    condition     = toset([for rule in aws_security_group.node.ingress : rule.to_port if toset(rule.cidr_blocks) == toset(var.client_cidrs)]) == toset([8181, 9000, 10809])
    error_message = "Clients cannot reach exactly these ports of the nodes."
  }
  assert {
    condition     = toset([for it in aws_lb_listener.port : it.port]) == toset([8181, 9000, 10809]) && toset(aws_security_group.balancer[0].ingress[*].to_port) == toset([8181, 9000, 10809])
    error_message = "The balancer does not pass on exactly these ports."
  }
}

run "a_proxy_needs_a_shared_session_secret" {
  command = plan
  variables {
    catalog_proxy_ports = { lake = 8181 }
    extra_config        = "[[catalog]]\nproxy_plain_http = true"
  }
  expect_failures = [aws_launch_template.node]
}

run "a_proxy_needs_tls" {
  command = plan
  variables {
    secret_arns         = { "credentials.toml" = "arn:a", "admin-token" = "arn:b", "session-secret" = "arn:c" }
    catalog_proxy_ports = { lake = 8181 }
  }
  expect_failures = [aws_launch_template.node]
}

run "nbd_needs_client_certificates" {
  command = plan
  variables {
    nbd          = true
    extra_config = "[write_back]"
  }
  expect_failures = [aws_launch_template.node]
}

run "a_proxy_cannot_open_the_admin_port" {
  command = plan
  variables {
    catalog_proxy_ports = { lake = 9001 }
  }
  expect_failures = [var.catalog_proxy_ports]
}
