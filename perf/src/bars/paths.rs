//! The targets of the data path: each case of `data_path` beside its peers, which are nginx, the bare
//! server, fio or the same node without fills. The sides of a round run in a random order.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Clock, KIB, MIB};

use super::{Bars, Group};
use crate::data_path::{DataPath, OBJECT_BYTES, OBJECTS, PathCase, Tier};
use crate::disk_read::fio::{self, Direction, FioJob, Said};
use crate::error::Result;
use crate::link::pause_until;
use crate::run::{Metric, NGINX, NILAS};
use crate::server::{
    Server, start_bare_servers, start_nginx, start_relay, start_tls_nginx, start_tls_relay,
};
use crate::statistic::{median, paired_ratio};
use crate::testbed::{progress, shuffled};

/// A node publishes its device's counters once a second.
const DEVICE_COUNTERS_AGE_MAX: Duration = Duration::from_millis(1200);
/// The sides that disk hits are compared with.
const MEMORY: &str = "nilas-memory";
const FIO: &str = "fio";
const SENT_FROM_DISK: &str = r#"nilas_sent_bytes_total{tier="disk"}"#;

impl Bars<'_> {
    /// Measures the chosen cases of `group`.
    pub(super) fn paths(&mut self, group: Group) -> Result<()> {
        let chosen = &self.options.cases;
        for case in PathCase::ALL.iter().filter(|case| Group::of(case) == group) {
            if !chosen.is_empty() && !chosen.contains(case) {
                continue;
            }
            progress(&format!("case {}", case.name));
            let data_path = self.data_path()?;
            let node = data_path.start_node(case, &self.node)?;
            let (root, cores) = (data_path.root(), self.node.plan(data_path.root(), 1)?.cores);
            let nginx = match case.tier {
                Tier::Memory => start_nginx(root, &cores)?,
                Tier::MemoryOverTls => start_tls_nginx(root, &cores)?,
                Tier::Origin => start_relay(data_path.origin.address, &cores)?,
                Tier::OriginOverTls => start_tls_relay(data_path.tls_origin()?, &cores)?,
                Tier::Disk => {
                    self.beside_fio(case, &data_path, &node, cores[0])?;
                    continue;
                }
                Tier::MemoryBesideFills => {
                    self.beside_fills(case, &data_path, &node)?;
                    continue;
                }
            };
            let bare = match case.bare_aim() {
                Some(_) => start_bare_servers(root, cores[0])?,
                None => Vec::new(),
            };
            let servers: Vec<&Server> = [&node, &nginx].into_iter().chain(&bare).collect();
            self.beside_nginx(case, &data_path, &servers)?;
            if let Some(aim) = case.bare_aim() {
                self.state_bare_cpu(case, &bare, aim);
                self.state(&name(case, "huge-page-share"), node.huge_page_share());
            }
        }
        Ok(())
    }

    fn data_path(&mut self) -> Result<Arc<DataPath>> {
        if let Some(data_path) = &self.data_path {
            return Ok(Arc::clone(data_path));
        }
        let object_bytes = OBJECT_BYTES.min(self.options.mebibytes / 2 / OBJECTS * MIB);
        let made = DataPath::new(object_bytes, self.options.folder.clone(), self.options.rounds)?;
        Ok(Arc::clone(self.data_path.insert(Arc::new(made))))
    }

    fn beside_nginx(
        &mut self,
        case: &PathCase,
        data_path: &DataPath,
        servers: &[&Server],
    ) -> Result<()> {
        for round in 1..=self.options.rounds.rounds {
            for server in shuffled(servers) {
                let measured = data_path.round(case, server, round)?;
                self.run.add(case.name, (server.name, &server.version), measured);
            }
        }
        let ratio = self.run.ratio(case.name, [NILAS, NGINX], Metric::CpuUs);
        self.aim(&name(case, "cpu-vs-nginx"), ratio, f64::le, case.aim);
        self.state_medians(case, NGINX, &[("nginx-cpu-us", Metric::CpuUs)]);
        self.state_medians(case, NILAS, &[("cpu-us", Metric::CpuUs)]);
        if case.is_miss() {
            let figures = [
                ("control-thread-cpu-share", Metric::ControlCpuShare),
                ("origin-share", Metric::OriginShare),
                ("read-amplification", Metric::ReadAmplification),
            ];
            self.state_medians(case, NILAS, &figures);
        }
        Ok(())
    }

    /// The limit is whichever of the bare servers took less CPU time in this run.
    fn state_bare_cpu(&mut self, case: &PathCase, bare: &[Server], aim: f64) {
        if cfg!(debug_assertions) {
            progress("warning: the bare server of a development build is too slow to be a limit");
        }
        let ratios =
            bare.iter().map(|it| self.run.ratio(case.name, [NILAS, it.name], Metric::CpuUs));
        let ratio = ratios.flatten().reduce(f64::max);
        self.aim(&name(case, "cpu-vs-bare"), ratio, f64::le, aim);
        for server in bare {
            let figure = |figure| name(case, &format!("{}-{figure}", server.name));
            self.state(&figure("cpu-us"), self.summary(case.name, server.name, Metric::CpuUs));
            self.state(&figure("huge-page-share"), server.huge_page_share());
        }
    }

    fn beside_fio(
        &mut self,
        case: &PathCase,
        data_path: &DataPath,
        node: &Server,
        core: usize,
    ) -> Result<()> {
        fio::version()?;
        let folder = data_path.disk_folder()?;
        let job = FioJob {
            direction: Direction::RandomRead,
            file: folder.path().join("fio"),
            block_bytes: case.range_bytes,
            depth: case.connections(),
            bytes: data_path.bytes(),
            core,
            runtime: data_path.phases.measured,
        };
        job.lay_out()?;
        let warm = data_path.start_node(&case.in_memory(), &self.node)?;
        let (before, mut fio_rounds) = (device_counters(node)?, Vec::new());
        for round in 1..=self.options.rounds.rounds {
            for side in shuffled([NILAS, MEMORY, FIO]) {
                let measured = match side {
                    NILAS => data_path.round(case, node, round)?,
                    MEMORY => data_path.round_in_memory(case, &warm, round)?,
                    _ => {
                        fio_rounds.push(job.run()?);
                        continue;
                    }
                };
                self.run.add(case.name, (side, &node.version), measured);
            }
        }
        self.state_disk_cpu(case, &fio_rounds);
        let fio_rates: Vec<f64> = fio_rounds.iter().map(|it| it.operations_per_second).collect();
        let after = device_counters(node)?;
        let [sent_bytes, read_bytes, reads] = [0, 1, 2].map(|at| after[at] - before[at]);
        let rates = self.run.values(case.name, NILAS, Metric::RequestsPerSecond);
        let ratio = paired_ratio(&rates, &fio_rates);
        self.aim(&name(case, "throughput-vs-fio"), ratio, f64::ge, case.aim);
        self.state(&name(case, "fio-requests-per-second"), median(&fio_rates));
        self.state(&name(case, "device-bytes-per-byte"), Some(read_bytes / sent_bytes));
        let requests = sent_bytes / case.range_bytes as f64;
        self.state(&name(case, "device-reads-per-request"), Some(reads / requests));
        let figures = [
            ("requests-per-second", Metric::RequestsPerSecond),
            ("cpu-us", Metric::CpuUs),
            ("disk-share", Metric::DiskShare),
            ("load-busy", Metric::LoadBusy),
        ];
        self.state_medians(case, NILAS, &figures);
        Ok(())
    }

    /// A disk hit must do the work of a memory hit and of a read, so their sum is its reference.
    fn state_disk_cpu(&mut self, case: &PathCase, fio_rounds: &[Said]) {
        let [disk, memory] =
            [NILAS, MEMORY].map(|it| self.run.values(case.name, it, Metric::CpuUs));
        let fio: Vec<f64> = fio_rounds.iter().filter_map(|it| it.cpu_us).collect();
        let sums: Vec<f64> = memory.iter().zip(&fio).map(|(hit, read)| hit + read).collect();
        let (figure, ratio) = (name(case, "cpu-vs-memory-and-fio"), paired_ratio(&disk, &sums));
        if case.range_bytes == 4 * KIB {
            self.aim(&figure, ratio, f64::le, 1.15);
        } else {
            self.state(&figure, ratio);
        }
        self.state(&name(case, "memory-cpu-us"), median(&memory));
        self.state(&name(case, "fio-cpu-us"), median(&fio));
    }

    /// The origin and the generator share a core, so fills delay hits even if the node never sees
    /// them. The side `bypassed` measures that floor: its fills go straight to the origin.
    fn beside_fills(&mut self, case: &PathCase, data_path: &DataPath, node: &Server) -> Result<()> {
        let sides @ [filling, quiet, bypassed] = [NILAS, "quiet", "bypassed"];
        for round in 1..=self.options.rounds.rounds {
            for side in shuffled(sides) {
                let measured = if side == filling {
                    data_path.round(case, node, round)?
                } else {
                    let mut streams = vec![data_path.stream(case, node, round)];
                    let fills = || data_path.fills(&data_path.origin, round);
                    streams.extend((side == bypassed).then(fills));
                    node.observer().round(&streams, &data_path.phases)?
                };
                self.run.add(case.name, (side, &node.version), measured);
            }
        }
        let [ratio, floor] =
            [filling, bypassed].map(|it| self.run.ratio(case.name, [it, quiet], Metric::P99Us));
        self.aim_with_spare_cores(&name(case, "p99-vs-quiet"), ratio, case.aim);
        self.state(&name(case, "bypassed-p99-vs-quiet"), floor);
        self.state_medians(case, filling, &[("p99-us", Metric::P99Us)]);
        self.state_medians(case, quiet, &[("quiet-p99-us", Metric::P99Us)]);
        // Not zero if the fills have evicted what the hits read.
        self.state_medians(case, quiet, &[("quiet-origin-share", Metric::OriginShare)]);
        Ok(())
    }

    fn state_medians(&mut self, case: &PathCase, server: &str, figures: &[(&str, Metric)]) {
        for (figure, metric) in figures {
            self.state(&name(case, figure), self.summary(case.name, server, *metric));
        }
    }
}

fn name(case: &PathCase, figure: &str) -> String {
    format!("{:?}/{}/{figure}", Group::of(case), case.name).to_lowercase()
}

/// Bytes sent from the device, bytes read from it, and its reads.
fn device_counters(node: &Server) -> Result<[f64; 3]> {
    let clock = Clock::system();
    pause_until(&clock, clock.now().after(DEVICE_COUNTERS_AGE_MAX));
    let read_bytes = node.gauge("nilas_disk_read_bytes_total")?;
    Ok([node.gauge(SENT_FROM_DISK)?, read_bytes, node.gauge("nilas_disk_hits_total")?])
}
