//! The signers of the certificate that makes a block final.

use quipu_client::protocol::Unavailable;
use quipu_crypto::id::Height;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::store::schema::{Family, decode_height_key, height_key};
use quipu_ledger::store::{Store, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use super::Api;
use crate::server::json::Number;

/// A commit certificate. It covers its own block and, through the hash chain, every earlier one.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CertifiedBy {
    /// The block that the voters signed.
    height: Number,
    /// The signers, ordered by slot.
    signers: Vec<Signer>,
}

/// A voter that signed a certificate, with its names at the certified height.
#[derive(Debug, PartialEq, Eq, Serialize, ToSchema)]
struct Signer {
    slot: Number,
    node: String,
    organisation: String,
}

/// The first certificate of an executed block at or above `height`.
pub(super) fn first_covering(api: &Api, height: Height) -> Result<Option<CertifiedBy>, Unavailable> {
    let Some(certificate) = api.service.read_store(|| read_first(&api.service.store, height))? else {
        return Ok(None);
    };
    let electorate = api.blocks.memberships.get(certificate.membership)?.electorate();
    let voters = certificate.signatures.iter().filter_map(|entry| electorate.signer(entry));
    let signers = voters.map(|voter| Signer {
        slot: voter.slot.into(),
        node: voter.name.clone(),
        organisation: voter.organisation.clone(),
    });
    let mut signers: Vec<Signer> = signers.collect();
    // A node that is changing its key signs with both keys.
    signers.dedup();
    let height = certificate.height.into();
    Ok(Some(CertifiedBy { height, signers }))
}

fn read_first(store: &Store, from: Height) -> Result<Option<Certificate>, StoreError> {
    let view = store.view()?;
    let first = view.records_from(Family::Certificates, &height_key(from))?.next();
    match first.transpose()?.and_then(|(key, _)| decode_height_key(&key).ok()) {
        Some(height) if height <= view.height() => store.certificate(height),
        _ => Ok(None),
    }
}
