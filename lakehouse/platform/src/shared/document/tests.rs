//! Tests of documents in memory. A rival writes between a change and its write, and responses get lost.
//! The counter shows how often a change has taken effect.

use std::fmt;

use async_trait::async_trait;
use futures::FutureExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Outcome,
};

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Counter {
    count: usize,
}

impl Format for Counter {
    const VERSION: u32 = 1;
}

fn counter(documents: &Documents) -> Document<'_, Counter> {
    documents.at("counter".into())
}

fn increment(old: Option<Counter>) -> Result<Counter> {
    Ok(Counter { count: old.map_or(1, |it| it.count + 1) })
}

#[derive(Debug)]
enum Fault {
    IgnoreConditions,
    LoseResponse { rival_writes: usize },
}

#[derive(Debug)]
struct Faulty(Arc<InMemory>, Fault);

impl fmt::Display for Faulty {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.1)
    }
}

#[async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(
        &self,
        path: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Outcome<PutResult> {
        let Fault::LoseResponse { rival_writes } = self.1 else {
            return self.0.put(path, body).await;
        };
        self.0.put_opts(path, body, options).await?;
        let rival = Documents::for_test(self.0.clone());
        for _ in 0..rival_writes {
            counter(&rival).update(increment).await.unwrap();
        }
        Err(object_store::Error::Generic { store: "test", source: "no response".into() })
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Outcome<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Outcome<GetResult> {
        self.0.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Outcome<Path>>,
    ) -> BoxStream<'static, Outcome<Path>> {
        self.0.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Outcome<ObjectMeta>> {
        self.0.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Outcome<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Outcome<()> {
        self.0.copy_opts(from, to, options).await
    }
}

#[tokio::test]
async fn a_change_whose_response_is_lost_takes_effect_once() {
    for rival_writes in 0..2 * WRITE_IDS_MAX {
        let store = Faulty(Arc::default(), Fault::LoseResponse { rival_writes });
        let documents = Documents::for_test(Arc::new(store));
        for round in 1..=3 {
            let outcome = counter(&documents).update(increment).await;
            assert_eq!(outcome.is_ok(), rival_writes < WRITE_IDS_MAX);
            let count = round * (1 + rival_writes);
            assert_eq!(counter(&documents).read().await.unwrap(), Some(Counter { count }));
        }
    }
}

#[tokio::test]
async fn a_rival_that_wrote_the_same_value_is_not_mistaken_for_success() {
    let documents = Documents::for_test(Arc::new(InMemory::new()));
    let change = |old: Option<Counter>| {
        if old.is_none() {
            counter(&documents).update(increment).now_or_never().unwrap()?;
        }
        increment(old)
    };
    assert_eq!(counter(&documents).update(change).await.unwrap().count, 2);
}

#[tokio::test]
async fn nothing_is_written_to_an_origin_that_ignores_conditions() {
    let mut documents =
        Documents::for_test(Arc::new(Faulty(Arc::default(), Fault::IgnoreConditions)));
    documents.origin_checked.take();
    let error = counter(&documents).update(increment).await.unwrap_err();
    assert!(error.message.contains("does not enforce"), "{error}");
    assert_eq!(counter(&documents).read().await.unwrap(), None);
}

#[tokio::test]
async fn only_an_intact_document_of_this_version_is_changed() {
    let documents = Documents::for_test(Arc::new(InMemory::new()));
    let document = counter(&documents);
    for (json, expected) in [
        ("", "damaged"),
        (r#"{"version":1}"#, "damaged"),
        (r#"{"version":2}"#, "upgrade"),
        (r#"{"version":1,"count":7}"#, "count: 8"),
    ] {
        documents.store.put(&document.path, json.into()).await.unwrap();
        let outcome = format!("{:?}", document.update(increment).await);
        assert!(outcome.contains(expected), "{outcome}");
    }
}
