//! Brings the schema `nilas` up to this release's version, which is the number of migrations.

use tokio_postgres::Client;

use crate::shared::error::{ErrorKind, Result};

/// Notified after a migration.
pub(super) const TOPIC: &str = "schema";

/// A released migration never changes. Append a new one instead.
const MIGRATIONS: &[&str] = &[
    include_str!("../../../migrations/1_jobs.sql"),
    include_str!("../../../migrations/2_registry.sql"),
    include_str!("../../../migrations/3_logs.sql"),
    include_str!("../../../migrations/4_queues.sql"),
    include_str!("../../../migrations/5_leader.sql"),
    include_str!("../../../migrations/6_service_logs.sql"),
    include_str!("../../../migrations/7_order.sql"),
    include_str!("../../../migrations/8_operations.sql"),
    include_str!("../../../migrations/9_gaps.sql"),
    include_str!("../../../migrations/10_restores.sql"),
    include_str!("../../../migrations/11_late_runs.sql"),
    include_str!("../../../migrations/12_state_owners.sql"),
    include_str!("../../../migrations/13_missed_changes.sql"),
    include_str!("../../../migrations/14_waiting_readers.sql"),
    include_str!("../../../migrations/15_intervals.sql"),
    include_str!("../../../migrations/16_adoption.sql"),
    include_str!("../../../migrations/17_remedies.sql"),
    include_str!("../../../migrations/18_merged_keys.sql"),
];

/// `IF NOT EXISTS` would demand the right to create schemas from a user who already owns this one.
const PREPARE: &str = "
    SELECT pg_advisory_xact_lock(hashtext('nilas schema'), 0);
    DO $$ BEGIN
        IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'nilas') THEN
            CREATE SCHEMA nilas;
        END IF;
    END $$;
    CREATE TABLE IF NOT EXISTS nilas.migrations (
        version integer PRIMARY KEY,
        applied_at timestamptz NOT NULL DEFAULT now()
    )";

/// Applies what is missing in one transaction, and refuses a newer schema.
pub(super) async fn run(client: &mut Client) -> Result<()> {
    let transaction = client.transaction().await?;
    transaction.batch_execute(PREPARE).await?;
    let row =
        transaction.query_one("SELECT coalesce(max(version), 0) FROM migrations", &[]).await?;
    let (found, known) = (row.get::<_, i32>(0), MIGRATIONS.len() as i32);
    if found > known {
        return Err(ErrorKind::Unavailable.error(format!(
            "the schema in Postgres has version {found}, but this release knows only {known}; \
             upgrade nilas-platform"
        )));
    }
    for (version, migration) in (1_i32..).zip(MIGRATIONS).filter(|(version, _)| *version > found) {
        transaction.batch_execute(migration).await?;
        let record = "INSERT INTO migrations VALUES ($1) RETURNING pg_notify('nilas', $2)";
        transaction.execute(record, &[&version, &TOPIC]).await?;
    }
    Ok(transaction.commit().await?)
}
