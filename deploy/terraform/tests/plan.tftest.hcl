mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "eu-central-1" }
  }
  mock_data "aws_partition" {
    defaults = { partition = "aws", dns_suffix = "amazonaws.com" }
  }
  mock_data "aws_ec2_instance_type" {
    defaults = { instance_storage_supported = true, memory_size = 32768, total_instance_storage = 937 }
  }
  mock_resource "aws_iam_instance_profile" {
    defaults = { arn = "arn:aws:iam::123456789012:instance-profile/nilas" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-1" }
  }
  mock_resource "aws_lb" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-central-1:123456789012:loadbalancer/net/nilas/1" }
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
}

run "budgets_follow_the_instance_type" {
  command = plan
  assert {
    condition     = alltrue([for size in ["16384MiB", "796GB"] : strcontains(base64decode(aws_launch_template.node.user_data), size)])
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

run "the_admin_token_is_required" {
  command = plan
  variables {
    secret_arns = { "credentials.toml" = "arn:a" }
  }
  expect_failures = [var.secret_arns]
}
