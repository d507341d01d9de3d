//! Budgets that are written as a percentage of the memory that this process may use.

use nilas_base::MIB;

use super::kind::{Kind, Mismatch, Value, quoted};
use super::unit::size_text;

/// Parses a text such as `12.5%` into a size of `kind`, rounded down to whole MiB.
pub(super) fn parse_share(
    kind: Kind,
    text: &str,
    memory_bytes: Option<u64>,
) -> Result<Value, Mismatch> {
    let mismatch = |expected: &str| Mismatch { found: quoted(text), expected: expected.to_owned() };
    let percent = text.trim().strip_suffix('%').and_then(|it| it.trim().parse::<f64>().ok());
    let Some(percent) = percent.filter(|it| *it > 0.0 && *it < 100.0) else {
        return Err(mismatch(
            "a size, or a share of the memory above 0% and below 100%, such as 60%",
        ));
    };
    let Some(memory_bytes) = memory_bytes else {
        return Err(mismatch("a size such as 2GiB, because /proc/meminfo cannot be read"));
    };
    let bytes = (memory_bytes as f64 * percent / 100.0) as u64 / MIB * MIB;
    kind.parse_text(&bytes.to_string()).map_err(|mismatch| Mismatch {
        found: format!("{}, which is {} here", quoted(text), size_text(bytes)),
        ..mismatch
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nilas_base::GIB;
    use nilas_service::memory::usable_bytes;

    use super::*;
    use crate::tests::attempt;

    #[test]
    fn the_lower_of_the_machine_and_the_control_group_counts() {
        let root = tempfile::tempdir().unwrap();
        let after_writing = |name: &str, text: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            usable_bytes(root.path())
        };
        assert_eq!(after_writing("proc/self/cgroup", "0::/pod/node\n"), None);
        assert_eq!(after_writing("proc/meminfo", "MemTotal: 8388608 kB\n"), Some(8 * GIB));
        assert_eq!(after_writing("sys/fs/cgroup/pod/memory.max", "99999999999\n"), Some(8 * GIB));
        assert_eq!(after_writing("sys/fs/cgroup/pod/memory.max", "1073741824\n"), Some(GIB));
        assert_eq!(after_writing("sys/fs/cgroup/pod/node/memory.high", "max\n"), Some(GIB));
        assert_eq!(after_writing("sys/fs/cgroup/pod/memory.high", "536870912\n"), Some(GIB / 2));
    }

    #[test]
    fn a_share_is_a_size_within_the_bounds_of_its_key() {
        let kind = Kind::Size { min: 16 * MIB, max: u64::MAX };
        let parse = |text| parse_share(kind, text, Some(8 * GIB));
        assert_eq!(parse(" 12.5 %"), Ok(Value::Size(GIB)));
        for wrong in ["%", "0%", "-5%", "100%", "nan%", "5%%", "1GiB%"] {
            assert!(parse(wrong).unwrap_err().expected.contains("below 100%"), "{wrong}");
        }
        assert!(parse("0.1%").unwrap_err().found.contains("8MiB here"));
        assert!(parse_share(kind, "5%", None).unwrap_err().expected.contains("/proc/meminfo"));
    }

    #[test]
    fn every_source_takes_shares_but_only_for_memory() {
        let (file, variable) =
            ("[cache]\ndata_bytes = \"25%\"", ("NILAS_CACHE_MAPPING_BYTES", "25%"));
        let config = attempt(file, &[variable], &["--limits.buffer_bytes=25%"]).config();
        let quarter = usable_bytes(Path::new("/")).unwrap() / 4 / MIB * MIB;
        let sizes =
            [config.cache.data_bytes, config.cache.mapping_bytes, config.limits.buffer_bytes];
        assert_eq!(sizes, [quarter; 3]);
        assert!(attempt("", &[], &["--disk.path=/nvme", "--disk.data_bytes=25%"]).load().is_err());
    }
}
