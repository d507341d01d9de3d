locals {
  s3_arn = "arn:${data.aws_partition.current.partition}:s3:::"
  reads  = ["s3:GetBucketLocation", "s3:GetObject", "s3:GetObjectAttributes", "s3:GetObjectVersion", "s3:ListBucket"]
  writes = ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListBucketMultipartUploads", "s3:ListMultipartUploadParts", "s3:PutObject"]

  # A new instance looks up its peers. This action cannot be limited to resources.
  discovery = local.is_cluster || local.has_dns ? [{ Effect = "Allow", Action = "ec2:DescribeInstances", Resource = "*" }] : []

  registration = [for zone in aws_route53_zone.nodes : {
    Effect   = "Allow"
    Action   = ["route53:ChangeResourceRecordSets", "route53:ListResourceRecordSets"]
    Resource = zone.arn
  }]
}

resource "aws_iam_role" "node" {
  name_prefix = "${var.name}-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy" "node" {
  role = aws_iam_role.node.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat([
      {
        Effect   = "Allow"
        Action   = concat(local.reads, var.read_only ? [] : local.writes)
        Resource = flatten([for bucket in var.buckets : ["${local.s3_arn}${bucket}", "${local.s3_arn}${bucket}/*"]])
      },
      { Effect = "Allow", Action = "s3:GetObject", Resource = "${local.s3_arn}${var.package.bucket}/${var.package.key}" },
      { Effect = "Allow", Action = "secretsmanager:GetSecretValue", Resource = values(var.secret_arns) },
    ], local.discovery, local.registration)
  })
}

resource "aws_iam_instance_profile" "node" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.node.name
}
