//! The endpoint and region of an AWS profile, which count only where neither a setting nor a variable gives one.
//! An origin or catalog with keys of its own, or without credentials, has no profile.

use nilas_origin::{Endpoint, ProfileAddress};

use super::Service;
use crate::table::{disk, origin, write_back};
use crate::{ConfigError, KeyIndex, Source};

impl Service<'_> {
    pub(super) fn profile(&self) -> ProfileAddress {
        if self.is_set(origin::access_key) {
            return ProfileAddress::default();
        }
        ProfileAddress::read(self.text(origin::profile), self.variables)
    }

    /// The same for an S3 origin.
    pub(super) fn origin_profile(&self) -> ProfileAddress {
        if self.text(origin::credentials) == Some("anonymous") {
            return ProfileAddress::default();
        }
        let profile = self.profile();
        let is_usable = match &profile.endpoint {
            // A profile that names this node is meant for its clients.
            Some(url) => !Endpoint::parse(url).is_ok_and(|it| self.is_own_address(&it)),
            // Stored data belongs to one endpoint, which must not move with a profile's region. Redirects find the bucket.
            None => self.is_set(origin::endpoint) || !self.has_stored_data(),
        };
        if is_usable { profile } else { ProfileAddress::default() }
    }

    fn has_stored_data(&self) -> bool {
        [write_back::path, disk::path, disk::devices]
            .into_iter()
            .any(|key| self.settings.is_set(key))
    }

    /// Gives a key a value from the profile, unless the key is set.
    pub(super) fn take_from_profile(
        &mut self,
        key: KeyIndex,
        profile: &ProfileAddress,
        text: Option<&str>,
    ) -> Result<(), ConfigError> {
        let Some(text) = text.filter(|_| !self.is_set(key)) else { return Ok(()) };
        let (id, source) =
            (self.id(key), Source::Variable(format!("AWS profile {}", profile.name)));
        let value = id.key.key().kind.parse_text(text).map_err(|it| source.refusal(id, it))?;
        self.settings.set(id, value, source);
        Ok(())
    }
}
