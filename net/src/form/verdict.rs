//! Evaluates a policy against a form. As in S3, every condition must hold, and every field must be
//! covered by a condition, except for the file, the policy, its signature and ignored fields.

use nilas_base::UnixMillis;

use super::{Condition, FormHead, FormProof, LengthRange, Policy, PolicyError};

/// Fields that no condition needs to cover.
const UNCOVERED: [&str; 3] = ["file", "policy", "x-amz-signature"];
/// Additional exempt fields in a form with Signature Version 2.
const UNCOVERED_IN_VERSION_2: [&str; 2] = ["awsaccesskeyid", "signature"];
/// Fields with this prefix are ignored.
pub(super) const IGNORED_PREFIX: &str = "x-ignore-";

impl Policy {
    /// Checks a form that is posted to `bucket` at time `now`. Returns the allowed range of file
    /// lengths.
    pub fn admits(
        &self,
        form: &FormHead,
        bucket: &str,
        now: UnixMillis,
    ) -> Result<LengthRange, PolicyError> {
        if now >= self.expiration {
            return Err(PolicyError::Expired);
        }
        if let Some(named) = form.field("bucket").filter(|named| *named != bucket) {
            let (field, value) = ("bucket".to_owned(), named.to_owned());
            return Err(PolicyError::Failed(Condition::Equals { field, value }));
        }
        let key = form.key();
        let value_of = |field: &str| match field {
            "key" => key.as_deref(),
            "bucket" => Some(bucket),
            other => form.field(other),
        };
        let mut range = LengthRange::ANY;
        for condition in &self.conditions {
            if let Condition::Length(one) = condition {
                range.bytes_min = range.bytes_min.max(one.bytes_min);
                range.bytes_max = range.bytes_max.min(one.bytes_max);
            } else if !condition.holds(value_of) {
                return Err(PolicyError::Failed(condition.clone()));
            }
        }
        self.covers_all(form)?;
        Ok(range)
    }

    /// Checks that every field has a condition. `bucket` always counts as a field, because the URL
    /// names it.
    fn covers_all(&self, form: &FormHead) -> Result<(), PolicyError> {
        let names = form.fields.iter().map(|(name, _)| name.as_str());
        let is_version_2 = matches!(FormProof::of(form), FormProof::V2 { .. });
        for name in names.chain(["bucket"]) {
            let name = name.to_ascii_lowercase();
            let is_exempt = UNCOVERED.contains(&name.as_str())
                || name.starts_with(IGNORED_PREFIX)
                || (is_version_2 && UNCOVERED_IN_VERSION_2.contains(&name.as_str()));
            if !is_exempt && !self.conditions.iter().any(|one| one.field() == Some(&name)) {
                return Err(PolicyError::Uncovered(name));
            }
        }
        Ok(())
    }
}

impl Condition {
    fn field(&self) -> Option<&str> {
        match self {
            Condition::Equals { field, .. } | Condition::StartsWith { field, .. } => Some(field),
            Condition::Length(_) => None,
        }
    }

    /// A condition on a missing field is false.
    fn holds<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        match self {
            Condition::Equals { field, value } => value_of(field) == Some(value),
            Condition::StartsWith { field, prefix } if field == "content-type" => {
                // In a list of content types, each one must have the prefix.
                let begins = |value: &str| value.trim_start().starts_with(prefix);
                value_of(field)
                    .is_some_and(|list| list.starts_with(prefix) && list.split(',').all(begins))
            }
            Condition::StartsWith { field, prefix } => {
                value_of(field).is_some_and(|value| value.starts_with(prefix))
            }
            Condition::Length(_) => true,
        }
    }
}
