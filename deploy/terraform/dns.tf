# A name for each availability zone. register.py on the instances maintains the address records.

data "aws_subnet" "node" {
  count = local.has_dns ? length(var.subnet_ids) : 0
  id    = var.subnet_ids[count.index]
}

resource "aws_route53_zone" "nodes" {
  count   = local.has_dns ? 1 : 0
  name    = var.dns_domain
  comment = "The ready nodes of ${var.name}"
  # Terraform does not know the instances' records.
  force_destroy = true

  vpc {
    vpc_id = var.vpc_id
  }

  lifecycle {
    # Keeps what aws_route53_zone_association adds for the VPCs of other clients.
    ignore_changes = [vpc]
  }
}

# The TTL and the last field limit how long resolvers remember that a name had no node. The default is 15 minutes.
resource "aws_route53_record" "soa" {
  count           = local.has_dns ? 1 : 0
  zone_id         = aws_route53_zone.nodes[0].zone_id
  name            = var.dns_domain
  type            = "SOA"
  ttl             = 10
  records         = ["${trimsuffix(aws_route53_zone.nodes[0].primary_name_server, ".")}. awsdns-hostmaster.amazon.com. 1 7200 900 1209600 10"]
  allow_overwrite = true
}
