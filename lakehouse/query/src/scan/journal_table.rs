//! `nilas_sys.journal`: what the built-in catalog has expired, deleted, dropped and purged, newest first.
//! It is not stored as a table. A scan reads the catalog's pages one at a time, so a `LIMIT` reads only the first.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::error::Result as DataFusionResult;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use futures::{FutureExt, stream};

use crate::error::Result;
use crate::lakehouse::JournalEntry;
use crate::service::Query;

const UTC: &str = "UTC";

#[derive(Clone)]
struct Journal {
    query: Arc<Query>,
    catalog: String,
    schema: SchemaRef,
}

/// The journal of one catalog, as the query's caller may see it.
pub(crate) fn journal_table(query: &Arc<Query>, catalog: &str) -> Result<Arc<dyn TableProvider>> {
    let text = |name: &str| Field::new(name, DataType::Utf8, true);
    let schema = Arc::new(Schema::new(vec![
        Field::new(
            "recorded_at",
            DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
            true,
        ),
        text("action"),
        text("table_schema"),
        text("table_name"),
        text("location"),
        text("object"),
        Field::new("bytes", DataType::Int64, true),
        text("reason"),
        text("access_key"),
        text("through_key"),
    ]));
    let journal =
        Journal { query: Arc::clone(query), catalog: catalog.to_owned(), schema: schema.clone() };
    Ok(Arc::new(StreamingTable::try_new(schema, vec![Arc::new(journal)])?))
}

impl Journal {
    /// A page, and the token of the next. `None` is the token after the last page.
    async fn read(
        self,
        token: Option<String>,
    ) -> DataFusionResult<Option<(RecordBatch, Option<String>)>> {
        let Some(token) = token else { return Ok(None) };
        let Query { service, caller, .. } = &*self.query;
        let page = service.lakehouse.journal_page(caller, &self.catalog, &token).await?;
        Ok(Some((self.batch(&page.entries)?, page.next_page_token)))
    }

    fn batch(&self, entries: &[JournalEntry]) -> DataFusionResult<RecordBatch> {
        let texts = |value: fn(&JournalEntry) -> Option<&str>| -> ArrayRef {
            Arc::new(StringArray::from_iter(entries.iter().map(value)))
        };
        let times = entries.iter().map(|it| it.time_ms.saturating_mul(1000));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(TimestampMicrosecondArray::from_iter_values(times).with_timezone(UTC)),
            texts(|it| Some(&it.action)),
            Arc::new(StringArray::from_iter_values(
                entries.iter().map(|it| it.namespace.join(".")),
            )),
            texts(|it| Some(&it.name)),
            texts(|it| Some(&it.location)),
            texts(|it| Some(&it.object)),
            Arc::new(Int64Array::from_iter(entries.iter().map(|it| it.bytes))),
            texts(|it| Some(&it.reason)),
            texts(|it| Some(&it.key)),
            texts(|it| it.through.as_deref()),
        ];
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

impl PartitionStream for Journal {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let journal = self.clone();
        let read = move |token| journal.clone().read(token).boxed();
        let pages = stream::try_unfold(Some(String::new()), read);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), pages))
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Journal({})", self.catalog)
    }
}
