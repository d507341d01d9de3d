variable "name" {
  description = "Name of the resources."
  type        = string
  default     = "nilas"
}

variable "vpc_id" {
  description = "The VPC. Give it an S3 gateway endpoint, or cache misses pay for NAT."
  type        = string
}

variable "subnet_ids" {
  description = "Private subnets, one in each zone that has clients. They must reach S3, Secrets Manager, the Auto Scaling API, the Debian mirrors, for a cluster the EC2 API, and with dns_domain the EC2 and Route 53 APIs."
  type        = list(string)
}

variable "client_cidrs" {
  description = "Networks that may use the S3 endpoint, the catalog proxies and NBD."
  type        = list(string)
}

variable "dns_domain" {
  description = "A domain for this deployment alone, such as nilas.internal. The module creates a private hosted zone in which ZONE.DOMAIN lists the ready nodes of each availability zone."
  type        = string
  default     = null

  validation {
    condition     = var.dns_domain == null || can(regex("^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\\.)+[a-z][a-z0-9-]{0,61}[a-z0-9]$", var.dns_domain))
    error_message = "Set dns_domain to a name in lower case with at least two labels and no final dot, such as nilas.internal."
  }
}

variable "load_balancer" {
  description = "Whether there is a Network Load Balancer, whose charge for a hit above 70 KiB exceeds the GET that the hit saves. New deployments should set false, and dns_domain. The default keeps the balancer of existing ones."
  type        = bool
  default     = true
  nullable    = false
}

variable "catalog_proxy_ports" {
  description = "The port of a catalog proxy, by the name of a [[catalog]] in extra_config. It needs [tls] there, or proxy_plain_http."
  type        = map(number)
  default     = {}
  nullable    = false

  validation {
    condition = length(distinct(values(var.catalog_proxy_ports))) == length(var.catalog_proxy_ports) && alltrue([
      for port in values(var.catalog_proxy_ports) : port >= 1024 && port <= 65535 && port == floor(port) && !contains([9000, 9001, 9002, 10809], port)
    ])
    error_message = "Give each catalog a port of its own from 1024 to 65535, other than 9000, 9001, 9002 and 10809."
  }
}

variable "nbd" {
  description = "Whether block devices are served on port 10809. Needs [write_back], [tls] and [block] with client certificates in extra_config."
  type        = bool
  default     = false
  nullable    = false
}

variable "admin_cidrs" {
  description = "Networks that may reach the admin port of the instances, such as that of Prometheus."
  type        = list(string)
  default     = []
}

variable "ami_id" {
  description = "A Debian 12 image for the architecture of instance_type."
  type        = string
}

variable "instance_type" {
  description = "An instance type with local NVMe storage and 8 GiB of memory or more."
  type        = string
  default     = "i4i.xlarge"
}

variable "instance_count" {
  description = "Number of nodes. More than one form a cluster, which needs cluster-secret in secret_arns."
  type        = number
  default     = 2
}

variable "independent_nodes" {
  description = "Allows several nodes without cluster-secret. Each is then a cache of its own, and may serve a table's file after it was deleted through another node."
  type        = bool
  default     = false
  nullable    = false
}

variable "buckets" {
  description = "Buckets of this region that are served."
  type        = list(string)

  validation {
    condition     = length(var.buckets) > 0
    error_message = "Name at least one bucket."
  }
}

variable "read_only" {
  description = "Whether writes are refused, by the nodes and by their IAM role."
  type        = bool
  default     = false
}

variable "package" {
  description = "The Debian package in S3. Changing it replaces the instances one at a time."
  type        = object({ bucket = string, key = string, sha256 = string })

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.package.sha256))
    error_message = "Set package.sha256 to the output of sha256sum."
  }
}

variable "secret_arns" {
  description = "Secrets Manager secrets by file name, written to /etc/nilas at the first boot. With cluster-secret, the nodes form a cluster."
  type        = map(string)

  validation {
    condition     = alltrue([for name in ["credentials.toml", "admin-token"] : contains(keys(var.secret_arns), name)])
    error_message = "Give at least credentials.toml and admin-token."
  }
}

variable "extra_config" {
  description = "Further settings as TOML, such as [tls] or [[catalog]]. Its tables are merged with the module's, and its keys win. It is stored in user data: name secrets by file."
  type        = string
  default     = ""
}
