//! The markers that Flink, Kafka Connect and Spark's streaming leave in snapshot summaries.
//! After a restart, such a writer walks back from the head of its branch to its last marker, to learn what it has
//! committed. It therefore needs that snapshot and all later ones, or it commits rows twice.

use iceberg::spec::Snapshot;
use nilas_base::HashSet;

const FLINK_JOB: &str = "flink.job-id";
const FLINK_OPERATOR: &str = "flink.operator-id";
const FLINK_CHECKPOINT: &str = "flink.max-committed-checkpoint-id";
const KAFKA_OFFSETS_PREFIX: &str = "kafka.connect.offsets.";
const SPARK_QUERY: &str = "spark.sql.streaming.queryId";

/// The last commit of a streaming writer on one branch.
pub(crate) struct Marker {
    /// The writer, as messages name it.
    pub writer: String,
    /// The snapshot's distance from the head.
    pub index: usize,
    pub committed_ms: i64,
    /// When it stops holding history back.
    pub released_ms: i64,
}

/// The markers in a branch's history, which starts with its head.
pub(crate) fn markers(
    history: &[&Snapshot],
    idle_max_ms: i64,
    snapshot_age_max_ms: i64,
) -> Vec<Marker> {
    let (mut writers, mut operators) = (HashSet::default(), HashSet::default());
    let mut markers = Vec::new();
    for (index, snapshot) in history.iter().enumerate() {
        let summary = &snapshot.summary().additional_properties;
        let operator = summary.get(FLINK_OPERATOR);
        let is_flink = summary.contains_key(FLINK_JOB) || summary.contains_key(FLINK_CHECKPOINT);
        let writer = if is_flink {
            format!("the Flink job {}", summary.get(FLINK_JOB).map_or("", String::as_str))
        } else if let Some(id) = summary.get(SPARK_QUERY) {
            format!("the Spark streaming query {id}")
        } else if let Some(id) = summary.keys().find_map(|it| it.strip_prefix(KAFKA_OFFSETS_PREFIX))
        {
            format!("the Kafka Connect sink {id}")
        } else {
            continue;
        };
        if !writers.insert((writer.clone(), operator)) {
            continue;
        }
        // A Flink job gets a new ID with each deployment, and keeps the IDs of its operators.
        let has_successor = operator.is_some_and(|it| !operators.insert(it));
        let kept_ms =
            if has_successor { snapshot_age_max_ms.min(idle_max_ms) } else { idle_max_ms };
        let committed_ms = snapshot.timestamp_ms();
        let released_ms = committed_ms.saturating_add(kept_ms);
        markers.push(Marker { writer, index, committed_ms, released_ms });
    }
    markers
}
