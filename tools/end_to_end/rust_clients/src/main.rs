//! The Rust drivers of the client matrix. Reads one JSON call a line and writes one JSON reply a
//! line; `lakehouse/matrix/driver.py` describes the protocol.

mod sdk;
mod store;

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PART_BYTES: usize = 5 << 20;
const PRESIGNED_FOR: Duration = Duration::from_secs(600);

#[derive(serde::Deserialize)]
#[serde(tag = "operation", rename_all = "snake_case")]
enum Call {
    Put { key: String, file: PathBuf },
    PutMultipart { key: String, file: PathBuf },
    PutIfAbsent { key: String, file: PathBuf },
    PutChecksum { key: String, file: PathBuf },
    Get { key: String, file: PathBuf },
    GetRange { key: String, file: PathBuf, start: u64, end: u64 },
    GetChecksum { key: String, file: PathBuf },
    List { prefix: String },
    Copy { key: String, to: String },
    Delete { key: String },
    Presign { key: String },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but builds quickly")]
    rustls::crypto::ring::default_provider().install_default().expect("none is installed yet");
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [name, bucket, ..] if name == "object_store" => {
            let store = store::connect(bucket)?;
            serve(async |call| store::run(&store, bucket, call).await).await
        }
        [name, bucket, ..] if name == "aws-sdk-s3" => {
            let s3 = sdk::connect()?;
            serve(async |call| sdk::run(&s3, bucket, call).await).await
        }
        _ => Err("usage: nilas-rust-clients object_store|aws-sdk-s3 BUCKET".into()),
    }
}

async fn serve(run: impl AsyncFn(Call) -> Result<Value>) -> Result<()> {
    for line in std::io::stdin().lines() {
        match run(serde_json::from_str(&line?)?).await {
            Ok(value) => println!("{}", json!({ "value": value })),
            Err(error) => println!("{}", json!({ "error": format!("{error:?}") })),
        }
    }
    Ok(())
}
