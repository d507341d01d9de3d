//! Random identifiers.

/// 32 hexadecimal digits that cannot be guessed, so they also serve as tokens and passwords.
pub(crate) fn random_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
