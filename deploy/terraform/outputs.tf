output "endpoint" {
  description = "Host and port of the S3 endpoint for clients in any zone: the load balancer, or without one a name for the nodes of all zones. Traffic between zones is charged, so prefer zone_endpoints."
  value       = var.load_balancer ? "${aws_lb.s3[0].dns_name}:9000" : "any.${var.dns_domain}:9000"

  precondition {
    condition     = var.load_balancer || local.has_dns
    error_message = "Set dns_domain: without the load balancer, clients have no other way to reach the nodes."
  }

  # Clients that are created with this output must find the port open.
  depends_on = [aws_lb_listener.port]
}

output "zone_endpoints" {
  description = "Host and port of the S3 endpoint for the clients of each availability zone. Empty without dns_domain."
  value       = { for zone in toset(data.aws_subnet.node[*].availability_zone) : zone => "${zone}.${var.dns_domain}:9000" }
}

output "hosted_zone_id" {
  description = "The private hosted zone of dns_domain, to associate it with further VPCs. Null without dns_domain."
  value       = one(aws_route53_zone.nodes[*].zone_id)
}

output "role_name" {
  description = "The nodes' IAM role, for further policies such as KMS or Glue."
  value       = aws_iam_role.node.name
}
