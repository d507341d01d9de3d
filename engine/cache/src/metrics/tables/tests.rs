//! Tests of the counts for each table.

use bytes::Bytes;
use http::{HeaderMap, Method};
use nilas_base::UnixMillis;
use nilas_origin::{AnswerBody, BODY_PART_BYTES_MAX, Signer};

use super::*;
use crate::source::object_request;

fn name(key: &str) -> NameRef<'_> {
    NameRef { bucket: "lake", key }
}

fn served_bytes(tables: &TableCounters) -> Vec<(String, u64)> {
    tables.balances().into_iter().map(|it| (it.location, it.total.served_bytes)).collect()
}

#[test]
fn files_count_for_the_innermost_table_on_all_shards() {
    let tables = TableCounters::new(2);
    let long = format!("{}/data/f", "x".repeat(LOCATION_BYTES_MAX));
    for (shard, key, bytes) in [
        (0, "data/db/t/data/day=1/f.parquet", 1),
        (1, "data/db/t/metadata/m.avro", 2),
        (0, "data/f.parquet", 4),
        (1, "é/data/f.parquet", 8),
        (0, "db/mydata/f.parquet", 16),
        (0, "db/t/data", 16),
        (0, &long, 16),
        (0, "missing/data/f.parquet", 0),
    ] {
        tables.served(shard, name(key), 1, bytes);
    }
    let expected = [("s3://lake", 4), ("s3://lake/data/db/t", 3), ("s3://lake/é", 8)];
    assert_eq!(served_bytes(&tables), expected.map(|(at, bytes)| (at.to_owned(), bytes)));
}

#[tokio::test]
async fn a_body_counts_as_far_as_it_is_read() {
    let tables = Arc::new(TableCounters::new(1));
    let file = name("t/data/f").to_name();
    let request = object_request(Method::GET, &file, Signer::Node, HeaderMap::new());
    for (status, class) in [(206, Class::Demand), (200, Class::Background), (404, Class::Demand)] {
        let mut response = OriginAnswer::empty(status, HeaderMap::new());
        response.body = AnswerBody::whole(Bytes::from(vec![0; 3 * BODY_PART_BYTES_MAX]));
        let fetch = std::pin::pin!(async {
            tables.fetch(&request).unwrap().count(&mut response);
            response.body.next().await.unwrap().unwrap();
        });
        Ticket::new(class).scope(fetch).await;
    }
    let part = BODY_PART_BYTES_MAX as u64;
    assert_eq!(tables.balances()[0].total, Reads::from([0, 0, 3, 2 * part, part]));
}

#[test]
fn hours_move_back_and_the_total_stays() {
    let tables = TableCounters::new(1);
    for hour in 1..=9 {
        for second in 0..2 {
            tables.tick(UnixMillis(hour * 3_600_000 + second * 1000));
            tables.served(0, name("t/data/f"), 1, hour);
        }
    }
    let table = &tables.balances()[0];
    assert_eq!(table.hours.map(|it| it.served_bytes), [18, 16, 14, 12, 10, 8, 6]);
    assert_eq!(table.total.served_bytes, 90);
}

#[test]
fn busy_tables_get_and_keep_their_slots_among_many_others() {
    let tables = TableCounters::new(1);
    for second in 0..40 {
        tables.served(0, name("old/data/f"), 1, 1000);
        if second >= 30 {
            tables.served(0, name("new/data/f"), 1, 1000);
        }
        for table in 0..100 {
            tables.served(0, name(&format!("{second}-{table}/data/f")), 1, 7);
        }
        tables.tick(UnixMillis(second * 1000));
    }
    let counted = served_bytes(&tables);
    assert_eq!(counted.len(), TABLES_MAX - SETS);
    let busy: Vec<_> = counted.iter().filter(|(_, bytes)| *bytes != 7).cloned().collect();
    assert_eq!(busy, [("s3://lake/new".to_owned(), 10_000), ("s3://lake/old".to_owned(), 40_000)]);
}
