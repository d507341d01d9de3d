//! Writes the OCI bundle that runc starts: an almost empty root file system unless there is an image, and `config.json`.
//! Only listed paths of the machine are mounted. Most of `/etc` is not, since it holds configurations and keys.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, StatVfsMountFlags};
use serde_json::{Value, json};

use super::{
    Limits, Mount, PROGRAM_INSIDE, Plan, SCRATCH_INSIDE, Spec, cgroup, init, network, snapshot,
};
use crate::nobody::{NOBODY, ONLY_ROOT_VARIABLE, User, give_to};

/// Processes and threads of a sandbox.
const PROCESSES_MAX: u32 = 512;
const CPU_PERIOD_MICROS: u64 = 100_000;
/// The least that the kernel accepts.
const CPU_QUOTA_MICROS_MIN: u64 = 1000;
/// The default CPU weight of a cgroup, in v1 and in v2.
const V1_SHARES_PER_CORE: f64 = 1024.0;
const V2_WEIGHT_PER_CORE: f64 = 100.0;
/// cgroup v2 has no greater weight than that of so many cores.
const WEIGHTED_CORES_MAX: f64 = 100.0;

/// Often symbolic links into `/usr`.
const SYSTEM_DIRECTORIES: [&str; 6] = ["usr", "bin", "sbin", "lib", "lib32", "lib64"];
/// What libraries need from `/etc`.
const SYSTEM_SETTINGS: [&str; 12] = [
    "/etc/alternatives",
    "/etc/fonts",
    "/etc/ld.so.cache",
    "/etc/mime.types",
    "/etc/os-release",
    "/etc/protocols",
    "/etc/services",
    "/etc/ssl/certs",
    "/etc/ssl/cert.pem",
    "/etc/ca-certificates/extracted",
    "/etc/pki/tls/certs",
    "/etc/pki/ca-trust",
];
/// Numerical libraries read the cores and their caches here. The rest of `/sys` stays hidden.
const PROCESSORS: &str = "/sys/devices/system/cpu";
/// The one directory of configurations within the system directories.
const LOCAL_SETTINGS: &str = "/usr/local/etc";
const MASKED_PATHS: [&str; 7] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/scsi",
    "/proc/timer_list",
];
/// User 0 could change the machine through these, even without capabilities.
const READ_ONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
/// Calls that change the machine, leave the namespaces, or expose large parts of the kernel.
const DENIED_CALLS: &str = "acct add_key bpf chroot clock_settime delete_module finit_module \
    fsconfig fsmount fsopen fspick init_module kexec_file_load kexec_load keyctl mount move_mount \
    open_by_handle_at open_tree perf_event_open pivot_root process_vm_readv process_vm_writev \
    ptrace quotactl reboot request_key setns settimeofday swapoff swapon syslog umount2 userfaultfd";
/// A filter cannot see what these do. Libraries fall back to older calls if they appear to be missing.
const MISSING_CALLS: [&str; 2] = ["clone3", "io_uring_setup"];
/// As user 0, servers such as nginx try to become another user, and exit if that fails.
/// They have no capabilities to drop, so in images these calls succeed without effect.
const USER_CALLS: &str = "chown fchown fchownat lchown setgid setgroups setregid setresgid setresuid \
    setreuid setuid";

/// Fills the plan's directory. Call it before entering a user namespace, in which every user is root.
/// `config.json` has secrets, so it is a link to the returned file in memory, which runc inherits.
pub(super) fn write(plan: &Plan, limits: Limits, scratch: &Path) -> io::Result<File> {
    let (spec, directory) = (&plan.spec, &plan.directory.path);
    let is_root = rustix::process::geteuid().is_root();
    // An ordinary user can map only their own ID, and runc needs that to be 0.
    let user = if is_root { plan.user } else { User::ROOT };
    let own_root = directory.join("rootfs");
    let renames_root = spec.leaves_root && !is_root;
    write_settings(&own_root.join("etc"), spec, if renames_root { NOBODY } else { user.uid })?;
    let mut binds = match plan.root {
        Some(_) => image_binds(spec, &own_root),
        None => machine_binds(plan, &own_root, scratch)?,
    };
    let mut command = spec.command.clone();
    if let Some(init) = init::install(plan)? {
        command.insert(0, init.target.display().to_string());
        binds.push(init);
    }
    let mut mounts = private_mounts(plan, user, limits);
    for mount in &binds {
        if mount.is_writable && is_root {
            give_to(user, &mount.source)?;
        }
        mounts.push(bind(mount));
    }
    // A mount comes after those that contain it.
    mounts
        .sort_by_cached_key(|it| it["destination"].as_str().map(|it| Path::new(it).iter().count()));
    let mut masked = masked_paths(&binds, &spec.hidden);
    masked.extend(plan.root.is_none().then(|| LOCAL_SETTINGS.into()));
    let environment = spec.environment.iter().map(|(name, value)| format!("{name}={value}"));
    let environment = environment.chain(renames_root.then(|| format!("{ONLY_ROOT_VARIABLE}=1")));
    let ignored_calls = if plan.root.is_some() && user.uid == 0 { USER_CALLS } else { "" };
    let mut config = json!({
        "ociVersion": "1.0.2",
        "hostname": "localhost",
        "root": {"path": plan.root.as_ref().unwrap_or(&own_root), "readonly": true},
        "mounts": mounts,
        "process": {
            "args": command,
            "env": Vec::from_iter(environment),
            "cwd": spec.workdir.as_deref().unwrap_or(Path::new(SCRATCH_INSIDE)),
            "user": user,
            "capabilities": capabilities(renames_root),
            "noNewPrivileges": true,
        },
        "linux": {
            "namespaces": [{"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"}],
            "maskedPaths": masked,
            "seccomp": seccomp(ignored_calls, renames_root),
        },
    });
    if is_root && user.uid == 0 {
        config["linux"]["readonlyPaths"] = json!(READ_ONLY_PATHS);
    }
    if limits != Limits::None {
        // runc puts a relative path below the launcher's cgroup, or with cgroup v2 beside it.
        config["linux"]["cgroupsPath"] = json!(plan.directory.id().to_string_lossy());
        config["linux"]["resources"] = resources(spec.memory_bytes, spec.cpu, limits);
    }
    if spec.home.is_some() {
        fs::write(directory.join("criu.conf"), snapshot::CRIU_SETTINGS)?;
        config["annotations"] = json!({"org.criu.config": directory.join("criu.conf")});
    }
    let mut file = File::from(rustix::fs::memfd_create("config.json", MemfdFlags::empty())?);
    file.write_all(config.to_string().as_bytes())?;
    symlink(format!("/proc/self/fd/{}", file.as_raw_fd()), directory.join("config.json"))?;
    Ok(file)
}

/// runc creates missing mount points, and resolves symbolic links within the image.
fn image_binds(spec: &Spec, own_root: &Path) -> Vec<Mount> {
    let names = ["etc/hosts", "etc/resolv.conf", "etc/nsswitch.conf"].into_iter();
    let settings =
        names.map(|name| Mount::read_only(own_root.join(name), Path::new("/").join(name)));
    let settings = settings.chain([Mount::read_only(PROCESSORS, PROCESSORS)]);
    settings.filter(|mount| mount.source.exists()).chain(spec.mounts.iter().cloned()).collect()
}

fn machine_binds(plan: &Plan, own_root: &Path, scratch: &Path) -> io::Result<Vec<Mount>> {
    let mut binds = system_mounts(own_root)?;
    for mount in &plan.spec.mounts {
        let is_in_system = |name: &&str| mount.target.starts_with(Path::new("/").join(name));
        if mount.is_writable || !SYSTEM_DIRECTORIES.iter().any(is_in_system) {
            binds.push(mount.clone());
        }
    }
    binds.push(Mount::read_only(&plan.program, PROGRAM_INSIDE));
    binds.push(Mount::writable(scratch, SCRATCH_INSIDE));
    Ok(binds)
}

fn write_settings(etc: &Path, spec: &Spec, user: u32) -> io::Result<()> {
    fs::create_dir_all(etc)?;
    fs::write(etc.join("passwd"), format!("nobody:x:{user}:{user}::/tmp:/bin/sh\n"))?;
    fs::write(etc.join("group"), format!("nogroup:x:{user}:\n"))?;
    fs::write(etc.join("hostname"), "localhost\n")?;
    // As in Docker and Pods, the machine's zone does not apply. Debian's list of zones has a link to this file.
    symlink("/usr/share/zoneinfo/UTC", etc.join("localtime"))?;
    if spec.has_host_network || !spec.open_ports.is_empty() {
        fs::write(etc.join("hosts"), fs::read("/etc/hosts").unwrap_or_default())?;
        let mut resolver = fs::read("/etc/resolv.conf").unwrap_or_default();
        if !spec.has_host_network {
            // Only TCP is relayed.
            resolver.extend(b"\noptions use-vc\n");
        }
        fs::write(etc.join("resolv.conf"), resolver)?;
        return fs::write(etc.join("nsswitch.conf"), "hosts: files dns\n");
    }
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for route in network::routes(spec) {
        hosts += &format!("{} {}\n", route.inside.ip(), route.host.unwrap_or_default());
    }
    fs::write(etc.join("hosts"), hosts)?;
    fs::write(etc.join("nsswitch.conf"), "hosts: files\n")
}

fn system_mounts(root: &Path) -> io::Result<Vec<Mount>> {
    let mut paths = Vec::from(SYSTEM_SETTINGS.map(PathBuf::from));
    paths.push(PROCESSORS.into());
    for name in SYSTEM_DIRECTORIES {
        let path = Path::new("/").join(name);
        match fs::read_link(&path) {
            Ok(target) => symlink(target, root.join(name))?,
            Err(_) => paths.push(path),
        }
    }
    // CRIU cannot restore a mount whose source is a symbolic link.
    let mount = |path: &PathBuf| Some(Mount::read_only(path.canonicalize().ok()?, path));
    Ok(paths.iter().filter_map(mount).collect())
}

fn private_mounts(plan: &Plan, User { uid, gid }: User, limits: Limits) -> Vec<Value> {
    fn mount(kind: &str, target: impl AsRef<Path>, options: &str) -> Value {
        let options = Vec::from_iter(options.split(','));
        json!({"type": kind, "source": kind, "destination": target.as_ref(), "options": options})
    }
    let spec = &plan.spec;
    // A resize cannot change this size, so there the cgroup is the only limit.
    let is_resizable = spec.home.is_some() && limits != Limits::None;
    let size = if is_resizable { "100%".to_owned() } else { spec.memory_bytes.to_string() };
    // runc replaces the mode with that of an existing directory, so the owner matters.
    let memory = format!("nosuid,nodev,mode=1777,uid={uid},gid={gid},size={size}");
    let mut mounts = vec![
        mount("proc", "/proc", "nosuid,nodev,noexec"),
        mount("tmpfs", "/dev", "nosuid,mode=755,size=64k"),
        // All sandboxes share the kernel's limit on terminals.
        mount("devpts", "/dev/pts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,max=256"),
        mount("tmpfs", "/dev/shm", &memory),
    ];
    let paths = spec.writable.iter().map(PathBuf::as_path).chain([Path::new("/tmp")]);
    let options = if plan.root.is_some() { memory + ",tmpcopyup" } else { memory };
    mounts.extend(BTreeSet::from_iter(paths).iter().map(|path| mount("tmpfs", path, &options)));
    mounts
}

fn bind(mount: &Mount) -> Value {
    let access = if mount.is_writable { "rw" } else { "ro" };
    let mut options = vec!["rbind", "nosuid", "nodev", access];
    // In a user namespace, a mount cannot drop a restriction of its source.
    let source = rustix::fs::statvfs(&mount.source);
    if source.is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::NOEXEC)) {
        options.push("noexec");
    }
    json!({"type": "bind", "source": mount.source, "destination": mount.target, "options": options})
}

/// Every place at which a hidden path would appear within a mounted directory.
fn masked_paths(mounts: &[Mount], hidden: &[PathBuf]) -> Vec<PathBuf> {
    let hidden: Vec<_> = hidden.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let mut masked = Vec::from(MASKED_PATHS.map(PathBuf::from));
    for mount in mounts {
        let Ok(source) = mount.source.canonicalize() else { continue };
        let within = hidden.iter().filter_map(|path| path.strip_prefix(&source).ok());
        masked.extend(within.filter(|it| *it != Path::new("")).map(|it| mount.target.join(it)));
    }
    masked
}

pub(super) fn resources(memory_bytes: u64, cpu: f64, limits: Limits) -> Value {
    let quota = ((cpu * CPU_PERIOD_MICROS as f64) as u64).max(CPU_QUOTA_MICROS_MIN);
    // `swap` limits the sum of memory and swap.
    let swap = (limits == Limits::All).then_some(memory_bytes);
    let mut resources = json!({
        "memory": {"limit": memory_bytes, "swap": swap},
        "cpu": {"quota": quota, "period": CPU_PERIOD_MICROS},
        "pids": {"limit": PROCESSES_MAX},
    });
    // With the default weight, all of a sandbox's processes together would compete like one thread.
    let cores = cpu.clamp(1.0, WEIGHTED_CORES_MAX);
    if cgroup::is_v2() {
        // Versions of runc differ in the weight that they derive from shares.
        resources["unified"] = json!({"cpu.weight": format!("{:.0}", cores * V2_WEIGHT_PER_CORE)});
    } else {
        resources["cpu"]["shares"] = json!((cores * V1_SHARES_PER_CORE) as u64);
    }
    resources
}

/// Linux lets only a process with this capability map user 0 into a new user namespace. Entering that ends it.
fn capabilities(renames_root: bool) -> Value {
    if !renames_root {
        return json!({});
    }
    let set = ["CAP_SETFCAP"];
    json!({"bounding": set, "effective": set, "permitted": set})
}

fn seccomp(ignored_calls: &str, renames_root: bool) -> Value {
    let action = "SCMP_ACT_ERRNO";
    let new_user = libc::CLONE_NEWUSER;
    let other_flags = json!({"index": 0, "op": "SCMP_CMP_NE", "value": new_user});
    let unshare_conditions = Vec::from_iter(renames_root.then_some(other_flags));
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [
            {"names": Vec::from_iter(DENIED_CALLS.split(' ')), "action": action},
            {"names": ["unshare"], "action": action, "args": unshare_conditions},
            {"names": MISSING_CALLS, "action": action, "errnoRet": libc::ENOSYS},
            {"names": Vec::from_iter(ignored_calls.split_whitespace()), "action": action, "errnoRet": 0},
            {"names": ["clone"], "action": action, "args": [
                {"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": new_user, "valueTwo": new_user},
            ]},
            // Network namespaces do not confine this address family.
            {"names": ["socket"], "action": action, "args": [
                {"index": 0, "op": "SCMP_CMP_EQ", "value": libc::AF_VSOCK},
            ]},
        ],
    })
}
