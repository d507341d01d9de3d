//! What must hold between the keys of `[cluster]`, and between its port and the node's other ports.
//! The secret file is checked where it is read, in `cluster/secret`.

use std::net::SocketAddr;

use nilas_base::MIB;
use nilas_net::peer::NAME_BYTES_MAX;

use super::{Rules, share_a_port};
use crate::kind::quoted;
use crate::table::cluster;
use crate::{ConfigError, ConfigWarning, KeyIndex, PeerAddress, Settings, Value};

/// Each seed that is a DNS name has a task, and a thread during its lookup.
const SEEDS_MAX: usize = 256;
/// The limit of a Kubernetes label's value.
const ZONE_BYTES_MAX: usize = 63;
/// No cache is smaller, so a lower weight was meant as a ratio.
const WEIGHT_PLAUSIBLE_MIN: u64 = MIB;

/// Warns about a weight such as `2`, which is nothing beside the default weights of other nodes.
pub(crate) fn warning(settings: &Settings) -> Option<ConfigWarning> {
    let Value::Size(1..WEIGHT_PLAUSIBLE_MIN) = settings.setting(cluster::weight)?.value else {
        return None;
    };
    Some(ConfigWarning {
        problem: format!(
            "{} is a size in bytes, so this node would own almost no keys beside nodes with the \
             default weight, which is their cache capacity",
            Rules { settings }.said(cluster::weight)
        ),
        cure: "write a size such as 500GiB, or remove it".to_owned(),
    })
}

impl Rules<'_> {
    pub(super) fn cluster(&self) -> Vec<ConfigError> {
        let mut errors = Vec::from_iter(self.incomplete_cluster());
        errors.extend(self.node_name());
        errors.extend(self.zone());
        if let Some(Value::Address(listen)) = self.settings.value(cluster::listen) {
            errors.extend(self.shared_port(cluster::listen));
            errors.extend(self.seeds(*listen));
        }
        errors
    }

    fn incomplete_cluster(&self) -> Option<ConfigError> {
        let mut keys = KeyIndex::of_section("cluster");
        let is_blank = |key| self.settings.value(key) == Some(&Value::Text(String::new()));
        let set = keys.find(|key| self.settings.is_set(*key) && !is_blank(*key))?;
        let missing =
            match [cluster::listen, cluster::secret_file].map(|key| self.settings.is_set(key)) {
                [true, true] => return None,
                [true, false] => "cluster.secret_file",
                [false, true] => "cluster.listen",
                [false, false] => "cluster.listen and cluster.secret_file",
            };
        Some(ConfigError::Conflict {
            problem: format!("{} is set, but a cluster also needs {missing}", self.said(set)),
            cure: format!("set {missing}, or remove all [cluster] settings to run a single node"),
        })
    }

    fn node_name(&self) -> Option<ConfigError> {
        let setting = self.settings.setting(cluster::name)?;
        let Value::Text(name) = &setting.value else { return None };
        let is_valid = name.len() <= NAME_BYTES_MAX && name.bytes().all(|it| it.is_ascii_graphic());
        (!is_valid).then(|| ConfigError::Value {
            place: format!("cluster.name ({})", setting.source),
            found: quoted(name),
            expected: format!("1 to {NAME_BYTES_MAX} printable ASCII characters without spaces"),
        })
    }

    /// The few characters also catch a placeholder that a template has left, such as `$(ZONE)`.
    fn zone(&self) -> Option<ConfigError> {
        let setting = self.settings.setting(cluster::zone)?;
        let Value::Text(zone) = &setting.value else { return None };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if zone.len() <= ZONE_BYTES_MAX && zone.bytes().all(is_allowed) {
            return None;
        }
        Some(ConfigError::Value {
            place: format!("cluster.zone ({})", setting.source),
            found: quoted(zone),
            expected: format!(
                "up to {ZONE_BYTES_MAX} letters, digits, dots, hyphens and underscores, such as \
                 us-east-1a"
            ),
        })
    }

    /// Refuses a section's `listen` if another section uses its port.
    pub(super) fn shared_port(&self, key: KeyIndex) -> Option<ConfigError> {
        let Value::Address(listen) = self.settings.setting(key)?.value else {
            return None;
        };
        let (id, other) = self.settings.iter().find(|(id, setting)| {
            id.key.section != key.section
                && matches!(setting.value, Value::Address(other) if share_a_port(listen, other))
        })?;
        Some(ConfigError::Conflict {
            problem: format!(
                "{} and {} ({}) share a port",
                self.said(key),
                id.dotted(),
                other.source
            ),
            cure: format!("give {key} a port of its own"),
        })
    }

    fn seeds(&self, listen: SocketAddr) -> Option<ConfigError> {
        let Some(Value::Names(seeds)) = self.settings.value(cluster::seeds) else { return None };
        if seeds.len() > SEEDS_MAX {
            return Some(ConfigError::Conflict {
                problem: format!("cluster.seeds has {} entries", seeds.len()),
                cure: format!("list at most {SEEDS_MAX}; one running member is enough to join"),
            });
        }
        let mut seeds = seeds.iter().filter_map(|seed| PeerAddress::parse(seed));
        let portless = seeds.find(|seed| seed.port.is_none() && listen.port() == 0)?;
        Some(ConfigError::Conflict {
            problem: format!(
                "{portless} in cluster.seeds has no port, and {} gives no default",
                self.said(cluster::listen)
            ),
            cure: "write the seed as host:port".to_owned(),
        })
    }
}
