//! The signers of requests that carry terms. A shard keeps the recent ones, so that a cached read allocates nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use nilas_net::terms::Terms;
use nilas_origin::{Signer, SignerWithTerms};

/// Combinations of signer and terms that a shard keeps. One that was dropped is rebuilt with the same identity.
const SIGNERS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct TermsCache(VecDeque<Arc<SignerWithTerms>>);

impl TermsCache {
    pub(super) fn signer(&mut self, signer: &Signer, terms: Terms<'_>) -> Option<Signer> {
        if let Some(known) = self.0.iter().find(|known| known.is(signer, terms)) {
            return Some(Signer::WithTerms(Arc::clone(known)));
        }
        let new = Arc::new(SignerWithTerms::new(signer, terms)?);
        self.0.truncate(SIGNERS_MAX - 1);
        self.0.push_front(Arc::clone(&new));
        Some(Signer::WithTerms(new))
    }
}
