//! DataFusion's settings, and the memory and spill space that all queries share.
//! A session has no catalogs, file formats or object stores, so SQL reaches only the tables that `sql` gives it.

use std::sync::Arc;

use datafusion::catalog::MemoryCatalogProviderList;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::execution::object_store::{
    DefaultObjectStoreRegistry, ObjectStoreRegistry, ObjectStoreUrl,
};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::prelude::SessionConfig;
use nilas_config::QueryConfig;

use super::Control;
use super::budget::Budget;
use super::checkpoints::AddCheckpoints;
use super::dependencies::guarded;
use super::growth;
use super::interrupt::InterruptJoins;
use super::join_keys::optimizer_rules;
use super::memory::QueryPool;
use super::spill::{SpillDirectory, fit_to_memory};
use super::variants::{override_options, without_skipped};
use crate::error::{ErrorKind, Result};
use crate::memory;
use crate::operators::physical_rules;

/// Spill files in one merge. Without a limit, the first partition to merge takes all the memory.
const MERGED_FILES_MAX: usize = 16;

/// Makes the sessions of queries.
pub(crate) struct Sessions {
    template: SessionState,
    memory: Arc<Budget>,
    query_bytes_max: usize,
    _spill_directory: SpillDirectory,
}

impl Sessions {
    pub(super) fn new(config: &QueryConfig) -> Result<Self> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let query_bytes_max = size(config.query_memory_bytes);
        let parent = config.spill_path.clone().unwrap_or_else(std::env::temp_dir);
        let spill_directory = SpillDirectory::create(&parent).map_err(|error| {
            ErrorKind::Internal.error(format!(
                "cannot create a directory in {}: {error}; set query.spill_path to a writable directory",
                parent.display()
            ))
        })?;
        memory::configure(config);
        memory::overflow_to(&spill_directory.path, config.spill_bytes);
        memory::follow_tasks();
        let disk = DiskManager::builder()
            .with_mode(DiskManagerMode::Directories(vec![spill_directory.path.clone()]))
            .with_max_spill_merge_fan_in(MERGED_FILES_MAX)
            .with_max_temp_directory_size(config.spill_bytes);
        let rules = without_skipped(optimizer_rules(), |it| it.name());
        let template = SessionStateBuilder::new_with_default_features()
            .with_config(settings(query_bytes_max.min(size(config.memory_bytes)))?)
            .with_optimizer_rules(growth::bounded(guarded(rules)))
            .with_physical_optimizer_rules(without_skipped(physical_rules(), |it| it.name()))
            .with_runtime_env(RuntimeEnvBuilder::new().with_disk_manager_builder(disk).build_arc()?)
            // `sql` has its own registry, and every session would copy these. The optimiser needs the aggregates.
            .with_scalar_functions(Vec::new())
            .with_higher_order_functions(Vec::new())
            .with_window_functions(Vec::new())
            .with_table_functions(Default::default())
            .with_file_formats(Vec::new())
            .with_table_factories(Default::default())
            .build();
        let memory = Arc::new(Budget::new(size(config.memory_bytes)));
        Ok(Self { template, memory, query_bytes_max, _spill_directory: spill_directory })
    }

    /// The memory that the operators of all queries hold.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory.used_bytes()
    }

    /// The size of all spill files.
    pub(crate) fn spill_bytes(&self) -> u64 {
        self.template.runtime_env().disk_manager.used_disk_space()
    }

    pub(super) fn new_pool(&self) -> Arc<dyn MemoryPool> {
        Arc::new(QueryPool::new(Arc::clone(&self.memory), self.query_bytes_max))
    }

    /// Registered stores hold one caller's credentials, so no two sessions share a registry.
    pub(super) fn new_session(
        &self,
        pool: &Arc<dyn MemoryPool>,
        control: &Arc<Control>,
    ) -> SessionState {
        let stores = DefaultObjectStoreRegistry::new();
        let local_files = ObjectStoreUrl::local_filesystem();
        stores.deregister_store(local_files.as_ref()).expect("a new registry has local files");
        let runtime = RuntimeEnv {
            memory_pool: Arc::clone(pool),
            object_store_registry: Arc::new(stores),
            ..RuntimeEnv::clone(self.template.runtime_env())
        };
        let mut session = SessionStateBuilder::new_from_existing(self.template.clone())
            .with_runtime_env(Arc::new(runtime))
            .with_physical_optimizer_rule(Arc::new(InterruptJoins(Arc::clone(control))))
            .with_physical_optimizer_rule(Arc::new(AddCheckpoints))
            .with_catalog_list(Arc::new(MemoryCatalogProviderList::new()))
            .build();
        session.mark_start_execution();
        session
    }
}

fn settings(query_bytes_max: usize) -> Result<SessionConfig> {
    let mut config = SessionConfig::new().with_create_default_catalog_and_schema(false);
    let options = config.options_mut();
    options.sql_parser.parse_float_as_decimal = true;
    options.sql_parser.collect_spans = true;
    // This rule limits a grouping for a sort above it, also if a window or another reader between them needs all groups.
    options.optimizer.enable_topk_aggregation = false;
    let execution = &mut options.execution;
    // The logical plan can prove that a `CASE` is never null where the physical one cannot, which this check rejects.
    execution.skip_physical_aggregate_schema_check = true;
    // The same spelling as in the columns of `scan`, so that comparisons need no cast.
    execution.time_zone = Some("UTC".parse()?);
    let mut config = fit_to_memory(config, query_bytes_max);
    override_options(config.options_mut())?;
    Ok(config)
}
