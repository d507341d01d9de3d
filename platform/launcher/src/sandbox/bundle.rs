//! Writes the OCI bundle that runc starts: an almost empty root file system, and `config.json`.
//! Only listed paths of the machine are mounted. Most of `/etc` is not, since it holds configurations and keys.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::StatVfsMountFlags;
use serde_json::{Value, json};

use super::{Limits, Mount, PROGRAM_INSIDE, Plan, SCRATCH_INSIDE, Spec, network, parent};
use crate::nobody::{NOBODY, give_to_nobody};

/// Processes and threads of a sandbox.
const PROCESSES_MAX: u32 = 512;
const CPU_PERIOD_MICROS: u64 = 100_000;
/// The least that the kernel accepts.
const CPU_QUOTA_MICROS_MIN: u64 = 1000;

/// Often symbolic links into `/usr`.
const SYSTEM_DIRECTORIES: [&str; 6] = ["usr", "bin", "sbin", "lib", "lib32", "lib64"];
/// What libraries need from `/etc`.
const SYSTEM_SETTINGS: [&str; 7] = [
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/ssl/certs",
    "/etc/ssl/cert.pem",
    "/etc/ca-certificates/extracted",
    "/etc/pki/tls/certs",
    "/etc/pki/ca-trust",
];
const MASKED_PATHS: [&str; 4] = ["/usr/local/etc", "/proc/kcore", "/proc/keys", "/proc/timer_list"];
/// Calls that change the machine, leave the namespaces, or expose large parts of the kernel.
const DENIED_CALLS: &str = "acct add_key bpf chroot clock_settime delete_module finit_module \
    fsconfig fsmount fsopen fspick init_module kexec_file_load kexec_load keyctl mount move_mount \
    open_by_handle_at open_tree perf_event_open pivot_root process_vm_readv process_vm_writev \
    ptrace quotactl reboot request_key setns settimeofday swapoff swapon syslog umount2 unshare \
    userfaultfd";
/// A filter cannot see what these do. Libraries fall back to older calls if they appear to be missing.
const MISSING_CALLS: [&str; 2] = ["clone3", "io_uring_setup"];

/// Fills `directory`. Call it before entering a user namespace, in which every user is root.
pub(super) fn write(
    plan: &Plan,
    limits: Limits,
    directory: &Path,
    scratch: &Path,
) -> io::Result<()> {
    let spec = &plan.spec;
    // An ordinary user can map only their own ID, and runc needs that to be 0.
    let user = if rustix::process::geteuid().is_root() { NOBODY } else { 0 };
    let root = directory.join("rootfs");
    write_settings(&root.join("etc"), spec, user)?;
    let mut binds = system_mounts(&root)?;
    for mount in &spec.mounts {
        let is_in_system = |name: &&str| mount.target.starts_with(Path::new("/").join(name));
        if !SYSTEM_DIRECTORIES.iter().any(is_in_system) {
            binds.push(mount.clone());
        }
    }
    binds.push(Mount::read_only(&plan.launcher.program, PROGRAM_INSIDE));
    binds.push(Mount::writable(scratch, SCRATCH_INSIDE));
    let mut mounts = private_mounts(spec);
    for mount in &binds {
        if mount.is_writable && user == NOBODY {
            give_to_nobody(&mount.source)?;
        }
        mounts.push(bind(mount));
    }
    let environment = spec.environment.iter().map(|(name, value)| format!("{name}={value}"));
    let mut config = json!({
        "ociVersion": "1.0.2",
        "hostname": "localhost",
        "root": {"path": "rootfs", "readonly": true},
        "mounts": mounts,
        "process": {
            "args": spec.command,
            "env": Vec::from_iter(environment),
            "cwd": SCRATCH_INSIDE,
            "user": {"uid": user, "gid": user},
            "capabilities": {},
            "noNewPrivileges": true,
        },
        "linux": {
            "namespaces": [{"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"}],
            "maskedPaths": masked_paths(&binds, &spec.hidden),
            "seccomp": seccomp(),
        },
    });
    if limits != Limits::None {
        // runc puts a relative path below the launcher's cgroup, or with cgroup v2 beside it.
        config["linux"]["cgroupsPath"] = json!(parent::container_id(directory).to_string_lossy());
        config["linux"]["resources"] = resources(spec, limits);
    }
    fs::write(directory.join("config.json"), config.to_string())
}

fn write_settings(etc: &Path, spec: &Spec, user: u32) -> io::Result<()> {
    fs::create_dir_all(etc)?;
    fs::write(etc.join("passwd"), format!("nobody:x:{user}:{user}::/tmp:/bin/sh\n"))?;
    fs::write(etc.join("group"), format!("nogroup:x:{user}:\n"))?;
    if spec.has_host_network {
        for name in ["hosts", "resolv.conf"] {
            fs::write(etc.join(name), fs::read(Path::new("/etc").join(name)).unwrap_or_default())?;
        }
        return fs::write(etc.join("nsswitch.conf"), "hosts: files dns\n");
    }
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for route in network::routes(&spec.destinations) {
        hosts += &format!("{} {}\n", route.inside.ip(), route.host);
    }
    fs::write(etc.join("hosts"), hosts)?;
    fs::write(etc.join("nsswitch.conf"), "hosts: files\n")
}

fn system_mounts(root: &Path) -> io::Result<Vec<Mount>> {
    let mut paths = Vec::from(SYSTEM_SETTINGS.map(PathBuf::from));
    for name in SYSTEM_DIRECTORIES {
        let path = Path::new("/").join(name);
        match fs::read_link(&path) {
            Ok(target) => symlink(target, root.join(name))?,
            Err(_) => paths.push(path),
        }
    }
    Ok(paths.iter().filter(|path| path.exists()).map(|path| Mount::read_only(path, path)).collect())
}

fn private_mounts(spec: &Spec) -> Vec<Value> {
    fn mount(kind: &str, target: &str, options: &[&str]) -> Value {
        json!({"type": kind, "source": kind, "destination": target, "options": options})
    }
    let size = format!("size={}", spec.memory_bytes);
    vec![
        mount("proc", "/proc", &["nosuid", "nodev", "noexec"]),
        mount("tmpfs", "/dev", &["nosuid", "mode=755", "size=64k"]),
        mount("tmpfs", "/dev/shm", &["nosuid", "nodev", "mode=1777", &size]),
        mount("tmpfs", "/tmp", &["nosuid", "nodev", "mode=1777", &size]),
    ]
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

fn resources(spec: &Spec, limits: Limits) -> Value {
    let quota = ((spec.cpu * CPU_PERIOD_MICROS as f64) as u64).max(CPU_QUOTA_MICROS_MIN);
    // `swap` limits the sum of memory and swap.
    let swap = (limits == Limits::All).then_some(spec.memory_bytes);
    json!({
        "memory": {"limit": spec.memory_bytes, "swap": swap},
        "cpu": {"quota": quota, "period": CPU_PERIOD_MICROS},
        "pids": {"limit": PROCESSES_MAX},
    })
}

fn seccomp() -> Value {
    let action = "SCMP_ACT_ERRNO";
    let new_user = libc::CLONE_NEWUSER;
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [
            {"names": Vec::from_iter(DENIED_CALLS.split(' ')), "action": action},
            {"names": MISSING_CALLS, "action": action, "errnoRet": libc::ENOSYS},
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
