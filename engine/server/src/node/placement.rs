//! Which core each shard runs on. A shard is the first to touch its arena, so the kernel takes that memory from the
//! NUMA node of its core: choosing cores places memory too. The hardware threads of one physical core share
//! its execution units, so every physical core gets a shard before any gets a second one.

use std::fs;
use std::path::Path;

use nilas_base::counted;
use nilas_config::ServerConfig;

const SYSTEM: &str = "/sys/devices/system";

/// A core for each shard, or none where shards are not pinned. An error says what to change.
pub(super) fn shard_cores(server: &ServerConfig) -> Result<Vec<usize>, String> {
    let quota_cores = nilas_shards::cpu_quota_cores();
    let is_pinned = is_pinned(server, quota_cores.is_some());
    if let Some(cores) = quota_cores {
        let shards = server.shard_count;
        tracing::info!(
            cores,
            shards,
            pinned = is_pinned,
            "a CPU quota limits the cores that this node can use"
        );
    }
    let shards = usize::from(server.shard_count);
    let usable = || nilas_shards::usable_cores().map_err(|error| error.to_string());
    match (is_pinned, &server.numa_nodes) {
        (false, None) => Ok(Vec::new()),
        (false, Some(_)) => Err("server.numa_nodes needs server.pin = true".to_owned()),
        // More shards than cores share them in turn.
        (true, None) => {
            Ok(packed(Path::new(SYSTEM), &usable()?).into_iter().cycle().take(shards).collect())
        }
        (true, Some(nodes)) => spread(Path::new(SYSTEM), nodes, &usable()?, shards)
            .map_err(|cause| format!("server.numa_nodes = {nodes:?}: {cause}")),
    }
}

/// Under a quota the cores are shared with other containers, and every node on the machine would choose the same first
/// ones. There, shards are pinned only if the configuration asks for it.
fn is_pinned(server: &ServerConfig, has_quota: bool) -> bool {
    server.pin && !(has_quota && server.pin_is_default && server.numa_nodes.is_none())
}

/// The usable cores in the order of use: physical cores first, and among those one NUMA node after the other, so that
/// a few shards share a cache and their memory. A topology that the kernel does not report changes nothing.
fn packed(folder: &Path, usable: &[usize]) -> Vec<usize> {
    let nodes = read_list(folder, "node/has_cpu").unwrap_or_default();
    let nodes: Vec<_> = nodes.into_iter().map(|node| node_cores(folder, node, usable)).collect();
    let mut cores = usable.to_vec();
    cores.sort_by_cached_key(|core| {
        (sibling_rank(folder, *core, usable), nodes.iter().position(|node| node.contains(core)))
    });
    cores
}

/// The usable cores of a NUMA node.
fn node_cores(folder: &Path, node: usize, usable: &[usize]) -> Vec<usize> {
    let cores = read_list(folder, &format!("node/node{node}/cpulist")).unwrap_or_default();
    cores.into_iter().filter(|core| usable.contains(core)).collect()
}

/// How many usable hardware threads of the same physical core come before this one.
fn sibling_rank(folder: &Path, core: usize, usable: &[usize]) -> usize {
    let siblings = read_list(folder, &format!("cpu/cpu{core}/topology/thread_siblings_list"));
    siblings.into_iter().flatten().filter(|it| *it < core && usable.contains(it)).count()
}

fn read_list(folder: &Path, name: &str) -> Option<Vec<usize>> {
    list(&fs::read_to_string(folder.join(name)).ok()?)
}

/// Deals shards out over `nodes` in turn. `folder` is laid out as the kernel's is.
fn spread(
    folder: &Path,
    nodes: &str,
    usable: &[usize],
    shards: usize,
) -> Result<Vec<usize>, String> {
    let present = read_list(folder, "node/has_cpu")
        .ok_or("the kernel reports no NUMA nodes; remove this setting")?;
    let chosen = if nodes == "all" { Some(present.clone()) } else { list(nodes) };
    let chosen = chosen.filter(|chosen| chosen.iter().all(|node| present.contains(node)));
    let chosen = chosen.ok_or(format!(
        "expected \"all\" or some of the nodes {present:?}, such as \"0\" or \"0-1,3\""
    ))?;
    let mut ranked = Vec::new();
    for node in present.iter().filter(|node| chosen.contains(node)) {
        let mut cores = node_cores(folder, *node, usable);
        cores.sort_by_cached_key(|core| sibling_rank(folder, *core, usable));
        ranked.extend(cores.into_iter().enumerate());
    }
    if ranked.len() < shards {
        let (shards, cores) =
            (counted(shards as u64, "shard"), counted(ranked.len() as u64, "usable core"));
        return Err(format!(
            "cannot pin {shards} to {cores}; lower server.shards or list more NUMA nodes"
        ));
    }
    ranked.sort_unstable();
    Ok(ranked.into_iter().take(shards).map(|(_, core)| core).collect())
}

/// A list such as `0-3,8` (cpuset(7), "List format").
fn list(text: &str) -> Option<Vec<usize>> {
    let mut numbers = Vec::new();
    for range in text.split(',').map(str::trim) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        numbers.extend((first.parse::<u16>().ok()?..=last.parse().ok()?).map(usize::from));
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use nilas_config::{Inputs, Order, load};

    use super::*;

    #[test]
    fn under_a_cpu_quota_shards_are_pinned_only_on_request() {
        for (flag, without_quota, with_quota) in [
            ("--shards=1", true, false),
            ("--server.pin=true", true, true),
            ("--server.pin=false", false, false),
            ("--server.numa_nodes=all", true, true),
        ] {
            let inputs = Inputs { arguments: vec![flag.to_owned()], ..Inputs::default() };
            let Ok(Order::Run { config, .. }) = load(&inputs) else { panic!("{flag} is valid") };
            let pinned = [false, true].map(|has_quota| is_pinned(&config.server, has_quota));
            assert_eq!(pinned, [without_quota, with_quota], "{flag}");
        }
    }

    /// A sysfs tree with the CPU lists of these NUMA nodes and physical cores.
    fn machine(nodes: &[&str], physical_cores: &[&str]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        for (node, cores) in nodes.iter().enumerate() {
            write("node/has_cpu", &format!("0-{node}"));
            write(&format!("node/node{node}/cpulist"), cores);
        }
        for siblings in physical_cores {
            for core in list(siblings).unwrap() {
                write(&format!("cpu/cpu{core}/topology/thread_siblings_list"), siblings);
            }
        }
        folder
    }

    #[test]
    fn physical_cores_come_first_however_they_are_numbered() {
        let all = [0, 1, 2, 3, 4, 5, 6, 7];
        let adjacent = machine(&["0-3", "4-7"], &["0-1", "2-3", "4-5", "6-7"]);
        assert_eq!(packed(adjacent.path(), &all), [0, 2, 4, 6, 1, 3, 5, 7]);
        assert_eq!(packed(adjacent.path(), &[0, 1, 3, 5]), [0, 3, 5, 1]);
        assert_eq!(spread(adjacent.path(), "all", &all, 6).unwrap(), [0, 4, 2, 6, 1, 5]);
        let interleaved = machine(&["0,2,4,6", "1,3,5,7"], &["0,4", "1,5", "2,6", "3,7"]);
        assert_eq!(packed(interleaved.path(), &all), [0, 2, 1, 3, 4, 6, 5, 7]);
        let hybrid = machine(&[], &["0-3", "4-5", "6", "7"]);
        assert_eq!(packed(hybrid.path(), &all), [0, 4, 6, 7, 1, 5, 2, 3]);
        assert_eq!(packed(machine(&[], &[]).path(), &all), all);
    }

    #[test]
    fn shards_are_dealt_over_the_chosen_nodes() {
        let folder = machine(&["0-1,4-5", "2-3,6-7"], &[]);
        let spread = |nodes, shards| spread(folder.path(), nodes, &[0, 1, 2, 3, 4, 5, 7], shards);
        assert_eq!(spread("all", 4).unwrap(), [0, 2, 1, 3]);
        assert_eq!(spread("1,1", 3).unwrap(), [2, 3, 7]);
        assert!(spread("1", 4).unwrap_err().contains("lower server.shards"));
        for wrong in ["2", "", "first", "0-"] {
            assert!(spread(wrong, 1).unwrap_err().contains("[0, 1]"), "{wrong}");
        }
    }
}
