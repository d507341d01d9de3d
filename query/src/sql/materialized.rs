//! A result that is computed once and read several times, by DataFusion's operators for `AS MATERIALIZED`.
//! They finish the result before any reader gets a row, so readers never wait for each other. It is charged to the
//! query's memory, and spills.

use std::sync::Arc;

use datafusion::logical_expr::{
    LogicalPlan, MaterializedCte, MaterializedCteId, MaterializedCtePlan, MaterializedCteScan,
};

/// One such result.
#[derive(Debug)]
pub struct Materialized {
    id: MaterializedCteId,
    name: String,
    body: Arc<LogicalPlan>,
}

impl Materialized {
    /// `name` appears in `EXPLAIN`.
    pub fn new(name: String, body: LogicalPlan) -> Self {
        Self { id: MaterializedCteId::next(), name, body: Arc::new(body) }
    }

    /// Reads the result.
    pub fn scan(&self) -> LogicalPlan {
        let scan = MaterializedCteScan::new(self.id, &self.name, Arc::clone(self.body.schema()));
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan))
    }

    /// Provides the result to the scans in `plan`.
    pub fn around(self, plan: LogicalPlan) -> LogicalPlan {
        let Self { id, name, body } = self;
        let node = MaterializedCte { id, name, cte: body, continuation: Arc::new(plan) };
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(node))
    }
}
