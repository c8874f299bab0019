//! Keeps the state image that this node offers to others: taken when one is asked for, dropped when nobody has asked
//! for a while.
//!
//! Invariants: there is one at a time, for all who ask; one slow thread reads it, so that it costs the node no more
//! than that, however many ask. Leaves who may ask to `client_service`, what an image is to `quipu_ledger::snapshot`.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use quipu_client::protocol::{Answer, Supply, Unavailable};
use quipu_crypto::hash::Hash;
use quipu_crypto::key::SecretKey;
use quipu_ledger::snapshot::Image;
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::sync::SignedManifest;
use tokio::sync::oneshot;

use crate::limits::AWAIT_WAIT;

/// An image that nobody asks for is dropped after so long: the database keeps for it what was overwritten since.
const UNUSED: Duration = Duration::from_secs(60);
/// Most questions that wait.
const WAITING: usize = 64;

/// Offers state images. Cheap to clone.
#[derive(Clone)]
pub struct Images(Arc<Inner>);

struct Inner {
    store: Store,
    key: SecretKey,
    /// To the thread that has the image, where there is one.
    asks: Mutex<Option<Sender<Ask>>>,
}

/// A question: for the manifest, or for the chunk of a hash.
struct Ask {
    chunk: Option<Hash>,
    answer: oneshot::Sender<Answer>,
}

impl Images {
    /// Of the state in `store`, signed with the node's `key`.
    #[must_use]
    pub fn new(store: Store, key: SecretKey) -> Self {
        let asks = Mutex::new(None);
        Self(Arc::new(Inner { store, key, asks }))
    }

    /// The manifest, or a chunk of the image; [`Supply::Later`] while it is being taken.
    pub async fn answer(&self, chunk: Option<Hash>) -> Answer {
        let (answer, answered) = oneshot::channel();
        if !self.ask(Ask { chunk, answer }) {
            return Answer::Unavailable(Unavailable::Busy);
        }
        match tokio::time::timeout(AWAIT_WAIT, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Answer::Supply(Supply::Later),
        }
    }

    /// Hands a question to the thread that has the image, and begins one where there is none.
    fn ask(&self, ask: Ask) -> bool {
        let mut asks = self.0.asks.lock().unwrap_or_else(PoisonError::into_inner);
        let ask = match asks.as_ref() {
            None => ask,
            Some(thread) => match thread.try_send(ask) {
                Ok(()) => return true,
                Err(refused) if refused.is_full() => return false,
                Err(ended) => ended.into_inner(),
            },
        };
        let (sender, queue) = crossbeam_channel::bounded(WAITING);
        let inner = Arc::clone(&self.0);
        let begun = thread::Builder::new()
            .name("image".to_owned())
            .spawn(move || inner.serve(&queue));
        if let Err(error) = begun {
            tracing::error!(%error, "no thread could be started for a state image");
            return false;
        }
        let sent = sender.try_send(ask).is_ok();
        *asks = Some(sender);
        sent
    }
}

impl Inner {
    /// Takes an image and answers until nobody asks any more.
    fn serve(&self, asks: &Receiver<Ask>) {
        crate::priority::be_least_urgent();
        let image = match Image::take(&self.store) {
            Ok(Some(image)) => image,
            Ok(None) => return refuse(asks, "the state is larger than an image can be"),
            Err(error) => return refuse(asks, &error.to_string()),
        };
        let signed = image.manifest().clone().sign(&self.key);
        let (height, chunks) = (signed.manifest.height, signed.manifest.chunks.len());
        tracing::info!(%height, chunks, "a state image was taken for a node that is behind");
        while let Ok(Ask { chunk, answer }) = asks.recv_timeout(UNUSED) {
            let found = found(&image, &signed, chunk).unwrap_or_else(|error| {
                tracing::error!(%error, "a state image could not be read");
                Answer::Unavailable(Unavailable::Store(error.to_string()))
            });
            let _gone = answer.send(found);
        }
        tracing::info!(%height, "the state image is dropped");
    }
}

fn found(image: &Image<'_>, signed: &SignedManifest, chunk: Option<Hash>) -> Result<Answer, StoreError> {
    let supply = match chunk {
        None => Supply::Image(Box::new(signed.clone())),
        Some(hash) => Supply::Chunk(image.chunk(hash)?.map(serde_bytes::ByteBuf::from)),
    };
    Ok(Answer::Supply(supply))
}

fn refuse(asks: &Receiver<Ask>, reason: &str) {
    tracing::error!(reason, "no state image can be taken");
    for Ask { answer, .. } in asks.try_iter() {
        let _gone = answer.send(Answer::Unavailable(Unavailable::Store(reason.to_owned())));
    }
}
