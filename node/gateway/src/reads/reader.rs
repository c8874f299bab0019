//! One read in progress, and the choice of the ledger that answers it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use axum::http::StatusCode;
use quipu_client::linked::Shards;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_node::server::{MemoryReservation, Problem};
use tokio::time::timeout;

use super::agreement::confirm;
use super::nodes::{Answer, Nodes, unavailable};
use super::target::Target;
use super::visibility::Visibility;
use crate::member::LOCAL_LOOKUP_WAIT;
use crate::reply::problem;
use crate::shares::Place;
use crate::state::Gateway;

pub(super) struct Reader {
    pub(super) gateway: Gateway,
    pub(super) visibility: Visibility,
    pub(super) memory: MemoryReservation,
    pub(super) target: Target,
    /// The gateway's own ledger, until another shard is selected.
    pub(super) nodes: Arc<Nodes>,
    /// Whether the read fails if nodes contradict each other. Other answers may differ because the chain has grown.
    pub(super) is_strict: bool,
    /// Released when the read or its stream ends.
    pub(super) _places: Vec<Place>,
}

/// Another ledger that is or was a shard of `namespaces`, all of which the caller may read.
struct Shard {
    name: String,
    nodes: Arc<Nodes>,
    namespaces: Vec<Namespace>,
}

impl Reader {
    pub(super) async fn fetch(&mut self) -> Result<Answer, Problem> {
        self.fetch_checked(&self.target.clone(), self.is_strict).await
    }

    /// The JSON of a transaction, from the same nodes as the read.
    pub(super) async fn fetch_transaction(&mut self, id: &str) -> Result<Answer, Problem> {
        let mut target = Target::fixed("/");
        target.path = format!("/v1/transactions/{id}");
        self.fetch_checked(&target, true).await
    }

    /// On a BFT chain, an answer that is not from the gateway's own node is checked against the other nodes.
    pub(super) async fn fetch_checked(&mut self, target: &Target, is_strict: bool) -> Result<Answer, Problem> {
        let answer = self.nodes.fetch(target, &mut self.memory).await?;
        let ledgers = &self.visibility.member.ledgers;
        let Ok(ledger) = Box::pin(ledgers.get(self.nodes.network)).await else {
            // That shard's engine is unknown, but is likely to be the same.
            return Ok(if ledgers.first().genesis.is_bft() { answer.unconfirmed() } else { answer });
        };
        let needed = ledger.client.nodes_needed(self.nodes.own_slot(answer.node));
        if needed == 1 || !answer.is_final() {
            return Ok(answer);
        }
        self.nodes.return_to_first();
        if answer.stream.is_some() {
            return Ok(answer.unconfirmed());
        }
        Box::pin(confirm(&self.nodes, &ledger.genesis.block(), target, &mut self.memory, answer, needed, is_strict))
            .await
    }

    /// The client for `namespace`, if that is sharded. The lookup needs a leader, but a local read must work without
    /// one, so it uses the node's local, unverified answer if the lookup is slow.
    pub(super) async fn shards(&mut self, namespace: &Namespace) -> Result<Option<Shards>, Problem> {
        let member = Arc::clone(&self.visibility.member);
        let mut lookup = pin!(member.shards(namespace));
        if self.target.is_local() {
            if let Ok(shards) = timeout(LOCAL_LOOKUP_WAIT, &mut lookup).await {
                return shards;
            }
            let mut ring = Target::fixed("/?consistency=local");
            ring.path = format!("/v1/shards/{namespace}");
            if self.fetch_checked(&ring, true).await?.field("code") == "not_sharded" {
                return Ok(None);
            }
        }
        lookup.await
    }

    /// Directs the read to the shard with this name or network id.
    pub(super) async fn select_shard(&mut self, name: &str) -> Result<(), Problem> {
        if name == self.own_name() || name == self.nodes.network.to_string() {
            return Ok(());
        }
        let mut shards = self.other_shards().await?.into_iter();
        match shards.find(|shard| name == shard.name || name == shard.nodes.network.to_string()) {
            Some(shard) => self.enter(shard),
            None => return Err(self.shard_required().await?),
        }
        Ok(())
    }

    /// The problem for a request that names no shard, or an unknown one.
    pub(super) async fn shard_required(&mut self) -> Result<Problem, Problem> {
        let mut names = Vec::from_iter(self.other_shards().await?.into_iter().map(|shard| shard.name));
        names.push(self.own_name().to_owned());
        names.sort();
        let names = names.join(", ");
        Ok(Problem::invalid(format!("each shard has its own blocks, so 'shard' must be one of: {names}")))
    }

    /// Directs the read to another shard if that has the transaction, so that `wait` is not spent on the wrong ledger.
    pub(super) async fn locate_transaction(&mut self) -> Result<(), Problem> {
        let target = self.target.clone();
        let own = Arc::clone(&self.nodes);
        self.target.remove_parameter("wait");
        let is_elsewhere = self.fetch().await?.status == StatusCode::NOT_FOUND
            && matches!(self.search_shards().await, Ok(Some(answer)) if answer.status == StatusCode::OK);
        if !is_elsewhere {
            self.nodes = own;
            self.visibility.confine_to(None);
        }
        self.target = target;
        Ok(())
    }

    /// Looks for a transaction on the other shards. `None` only if each has said that it does not have it.
    pub(super) async fn search_shards(&mut self) -> Result<Option<Answer>, Problem> {
        // The gateway's own ledger has used up the time to wait.
        self.target.remove_parameter("wait");
        let mut outcome = Ok(None);
        for shard in self.other_shards().await? {
            self.enter(shard);
            match self.fetch().await {
                Ok(answer) if answer.status == StatusCode::OK => return Ok(Some(answer)),
                Ok(answer) if answer.field("code") == "not_found" => {}
                unknown => outcome = unknown.map(Some),
            }
        }
        outcome
    }

    fn own_name(&self) -> &str {
        &self.visibility.member.ledgers.first().name
    }

    fn enter(&mut self, shard: Shard) {
        self.nodes = shard.nodes;
        self.visibility.confine_to(Some(shard.namespaces));
    }

    async fn other_shards(&mut self) -> Result<Vec<Shard>, Problem> {
        let governance = self.fetch_checked(&Target::fixed("/v1/governance"), true).await?;
        if governance.status != StatusCode::OK {
            return Err(unavailable(format!("cannot list the shards: {}", governance.field("detail"))));
        }
        let sharded: Vec<Namespace> = serde_json::from_value(governance.field("sharded")).unwrap_or_default();
        let own = self.visibility.member.ledgers.first();
        let mut shared = BTreeMap::<NetworkId, Vec<Namespace>>::new();
        for namespace in sharded {
            if self.visibility.includes(&namespace).await?
                && let Some(ring) = own.ring(&namespace).await.map_err(|error| problem(&error))?
            {
                for network in ring.all_ledgers() {
                    shared.entry(network).or_default().push(namespace.clone());
                }
            }
        }
        if shared.is_empty() {
            return Ok(Vec::new());
        }
        let links = own.contacts().await.map_err(|error| problem(&error))?;
        let shards = links.iter().filter_map(|(network, link)| {
            Some(Shard {
                namespaces: shared.remove(network)?,
                name: link.name.to_string(),
                nodes: self.gateway.upstreams.shard(*network, link),
            })
        });
        Ok(shards.collect())
    }
}
