//! The random ID that separates this installation's Pods and claims from others in the namespace. It is in the bucket,
//! since settings can change or be equal, and Postgres can be lost.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shared::document::Format;
use crate::shared::id::random_id;
use crate::shared::platform::Platform;

const OBJECT: &str = "_nilas/installation.json";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Installation {
    id: String,
}

impl Format for Installation {
    const VERSION: u32 = 1;
}

/// 32 hexadecimal digits.
pub(super) async fn id(platform: &Platform) -> Result<String, String> {
    let failed = |cause: String| format!("Pods need {OBJECT} under platform.location: {cause}");
    let document = platform.documents.at::<Installation>(platform.storage.path(OBJECT));
    let stored =
        document.update(|found| Ok(found.unwrap_or_else(|| Installation { id: random_id() })));
    let stored = stored.await.map_err(|error| failed(error.message))?;
    let id = Uuid::parse_str(&stored.id).map_err(|error| failed(error.to_string()))?;
    Ok(id.simple().to_string())
}
