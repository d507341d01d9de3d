output "endpoint" {
  description = "Host and port of the S3 endpoint."
  value       = "${aws_lb.s3.dns_name}:${aws_lb_listener.s3.port}"
}

output "role_name" {
  description = "The nodes' IAM role, for further policies such as KMS or Glue."
  value       = aws_iam_role.node.name
}
