//! The host names of AWS: which region a host is in, and the S3 host of a region. The forms are
//! those of the SDKs' endpoint rules.

/// The domain of each partition, by the prefix of its regions.
const DOMAINS: [(&str, &str); 7] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
    ("", "amazonaws.com"),
];
/// The domains of the dual-stack endpoints of other services, such as Glue.
const DUAL_STACK_DOMAINS: [&str; 2] = ["api.aws", "api.amazonwebservices.com.cn"];

/// The region of the global endpoint, and of an origin that names none.
pub const DEFAULT_REGION: &str = "us-east-1";

/// The domain of the partition that a region belongs to.
pub(crate) fn partition_domain(region: &str) -> &'static str {
    let partition = DOMAINS.iter().find(|(prefix, _)| region.starts_with(prefix));
    partition.expect("the last prefix is empty").1
}

/// A host in one of AWS's domains, in lower case.
#[derive(Clone, Copy, Debug)]
pub struct AwsHost<'a> {
    /// What precedes the domain.
    name: &'a str,
    domain: &'static str,
}

/// Which of a region's public S3 endpoints.
#[derive(Clone, Copy, Debug)]
pub struct S3Variant {
    /// Whether it is the FIPS endpoint.
    pub is_fips: bool,
    /// Whether it serves IPv6 too.
    pub is_dual_stack: bool,
}

impl<'a> AwsHost<'a> {
    /// `None` for other hosts, including the customers' own servers, such as load balancers.
    pub fn parse(host: &'a str) -> Option<AwsHost<'a>> {
        let host = host.trim_end_matches('.');
        let mut domains = DOMAINS.into_iter().map(|(_, domain)| domain).chain(DUAL_STACK_DOMAINS);
        let found = domains.find_map(|domain| {
            Some(AwsHost { name: host.strip_suffix(domain)?.strip_suffix('.')?, domain })
        })?;
        let mut last_labels = found.name.rsplit('.').take(2);
        (!last_labels.any(|it| matches!(it, "elb" | "compute" | "compute-1"))).then_some(found)
    }

    /// The region in the name. A bucket's name may precede it, so only the last label counts.
    pub fn region(self) -> Option<&'a str> {
        let name = self.name.strip_suffix(".vpce").unwrap_or(self.name);
        match name.rsplit('.').next()? {
            "s3" | "s3-external-1" => Some(DEFAULT_REGION),
            label => {
                let prefixes = ["s3-fips-", "s3-", ""].into_iter();
                prefixes.filter_map(|it| label.strip_prefix(it)).find(|it| is_region(it))
            }
        }
    }

    /// The same kind of S3 endpoint in another region of the same partition. `None` for hosts that
    /// must be kept, such as a VPC endpoint.
    pub fn in_region(self, region: &str) -> Option<String> {
        let own = self.region()?;
        let service = self.name.strip_suffix(own).unwrap_or(self.name);
        let (is_fips, is_dual_stack) = match service.trim_end_matches(['.', '-']) {
            "s3" | "s3-external-1" => (false, false),
            "s3.dualstack" => (false, true),
            "s3-fips" => (true, false),
            "s3-fips.dualstack" => (true, true),
            _ => return None,
        };
        S3Variant { is_fips, is_dual_stack }.host(region).filter(|it| it.ends_with(self.domain))
    }
}

impl S3Variant {
    /// The host of this variant in `region`, or `None` if that is not a valid AWS region name.
    pub fn host(self, region: &str) -> Option<String> {
        let domain = partition_domain(region);
        let fips = if self.is_fips { "-fips" } else { "" };
        let dual_stack = if self.is_dual_stack { ".dualstack" } else { "" };
        is_region(region).then(|| format!("s3{fips}{dual_stack}.{region}.{domain}"))
    }
}

/// Two or three words and a number, as in `eu-west-1` and `us-gov-east-1`.
fn is_region(text: &str) -> bool {
    let is_all = |part: &str, test: fn(&u8) -> bool| {
        (1..=16).contains(&part.len()) && part.as_bytes().iter().all(test)
    };
    text.rsplit_once('-').is_some_and(|(words, number)| {
        is_all(number, u8::is_ascii_digit)
            && (2..=3).contains(&words.split('-').count())
            && words.split('-').all(|word| is_all(word, u8::is_ascii_lowercase))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_region_is_found_in_every_form_of_host() {
        for (host, region) in [
            ("s3.amazonaws.com", Some("us-east-1")),
            ("s3-external-1.amazonaws.com", Some("us-east-1")),
            ("s3.eu-central-1.amazonaws.com.", Some("eu-central-1")),
            ("s3-us-west-2.amazonaws.com", Some("us-west-2")),
            ("s3.dualstack.ap-southeast-2.amazonaws.com", Some("ap-southeast-2")),
            ("s3-fips.dualstack.us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
            ("s3-fips-us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
            ("bucket.vpce-1a2b-5e6f.s3.eu-west-3.vpce.amazonaws.com", Some("eu-west-3")),
            ("s3.cn-northwest-1.amazonaws.com.cn", Some("cn-northwest-1")),
            ("s3.eusc-de-east-1.amazonaws.eu", Some("eusc-de-east-1")),
            ("eu-west-1.s3.us-east-2.amazonaws.com", Some("us-east-2")),
            ("glue.eu-north-1.api.aws", Some("eu-north-1")),
            ("s3-accelerate.amazonaws.com", None),
            ("minio-1.elb.eu-west-1.amazonaws.com", None),
            ("s3.eu-west-1.amazonaws.com.example.org", None),
            ("s3.eu-west-1.notamazonaws.com", None),
        ] {
            assert_eq!(AwsHost::parse(host).and_then(AwsHost::region), region, "{host}");
        }
    }

    #[test]
    fn another_region_keeps_the_variant_and_the_partition() {
        for (host, moved) in [
            ("s3.amazonaws.com", Some("s3.us-west-2.amazonaws.com")),
            ("s3-eu-west-1.amazonaws.com", Some("s3.us-west-2.amazonaws.com")),
            ("s3.dualstack.eu-west-1.amazonaws.com", Some("s3.dualstack.us-west-2.amazonaws.com")),
            ("s3-fips.us-east-1.amazonaws.com", Some("s3-fips.us-west-2.amazonaws.com")),
            ("bucket.vpce-1a2b.s3.eu-west-3.vpce.amazonaws.com", None),
            ("s3.cn-north-1.amazonaws.com.cn", None),
        ] {
            let found = AwsHost::parse(host).expect(host).in_region("us-west-2");
            assert_eq!(found.as_deref(), moved, "{host}");
        }
    }

    proptest! {
        #[test]
        fn whatever_is_named_as_a_region_the_host_stays_in_s3(region in "[a-c1./@é-]{0,8}(-a-1)?") {
            let host = AwsHost::parse("s3.amazonaws.com").expect("it is AWS's").in_region(&region);
            if let Some(host) = host {
                prop_assert_eq!(host.split('.').collect::<Vec<_>>(), ["s3", &region, "amazonaws", "com"]);
                prop_assert_eq!(AwsHost::parse(&host).and_then(AwsHost::region), Some(&*region));
            }
        }
    }
}
