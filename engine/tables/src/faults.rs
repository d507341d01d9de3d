//! The faults of a table, from its three sources: reading its metadata, warming its footers, and warming jobs. Each
//! source keeps a bounded list. The warmer retries its own faults, and `repairs` retries the others.

use nilas_iceberg::fault::{Fault, Faults};

use super::footers::ParquetFile;
use super::registry::RegisteredTable;

/// A file that a warming job could not use.
#[derive(Clone, Debug)]
pub(super) struct JobFault {
    pub(super) fault: Fault,
    pub(super) file: ParquetFile,
    /// Whether the job needed its footer.
    pub(super) needs_footer: bool,
}

/// Whether restoring the object at the origin would end the fault.
pub(super) fn is_repairable(fault: &Fault) -> bool {
    !matches!(fault, Fault::TooLarge { .. } | Fault::Unsupported { .. })
}

impl RegisteredTable {
    /// The first faults of each source, each naming a file and a cause.
    pub fn faults(&self) -> Vec<Fault> {
        let of_state = self.state.iter().flat_map(|state| state.faults().iter());
        of_state.chain(self.warmth.faults.iter()).chain(self.only_of_jobs()).cloned().collect()
    }

    /// The number of faults, including those that [`RegisteredTable::faults`] omits.
    pub fn fault_count(&self) -> u64 {
        let of_state = self.state.as_ref().map_or(0, |state| state.faults().count());
        of_state + self.warmth.faults.count() + self.only_of_jobs().count() as u64
    }

    /// The faults of jobs that the warmer has certainly not counted.
    fn only_of_jobs(&self) -> impl Iterator<Item = &Fault> {
        let warmer = &self.warmth.faults;
        let is_new = move |fault: &&Fault| {
            warmer.count() <= Faults::FAULTS_MAX as u64
                && warmer.iter().all(|known| known.path() != fault.path())
        };
        self.job_faults.iter().map(|it| &it.fault).filter(is_new)
    }

    /// Replaces the faults of the files that a job has `retried` by those that it has `found`.
    pub(super) fn replace_job_faults(&mut self, retried: &[JobFault], found: Vec<JobFault>) {
        let is_among = |it: &JobFault, all: &[JobFault]| {
            all.iter().any(|other| other.file.location == it.file.location)
        };
        self.job_faults.retain(|it| !is_among(it, retried) && !is_among(it, &found));
        self.job_faults.extend(found);
        self.job_faults.truncate(Faults::FAULTS_MAX);
    }

    /// Whether everything that engines plan with is cached, and no file of the table was found unusable.
    pub fn is_wholly_warm(&self) -> bool {
        // Faults beyond the listed ones may be of any kind, so those are judged by what was read.
        let has_all = self.state.as_ref().is_some_and(|state| {
            let faults = state.faults();
            faults.iter().all(|fault| matches!(fault, Fault::Contradicted { .. }))
                && (faults.count() <= Faults::FAULTS_MAX as u64 || state.is_complete())
        });
        let warmth = &self.warmth;
        has_all
            && self.trouble.is_none()
            && self.job_faults.is_empty()
            && warmth.is_warm
            && warmth.left_out == 0
            && warmth.failed == 0
    }
}
