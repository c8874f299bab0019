//! The runner of the Rust client. It makes the calls that `docs/rust.md` names for each task.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_client::linked::{Ledger, Ledgers, LinkedError, PastShard, Shards};
use quipu_client::plan::{AssetContext, PlanError, Step, parse_operation};
use quipu_client::private::{Identity, PrivateError, PrivateNamespace, Vault};
use quipu_client::protocol::Consistency::Linearizable;
use quipu_client::protocol::{Entry, Unavailable};
use quipu_client::{Asset, At, ReadError, ReadOptions, WriteError};
use quipu_crypto::id::{Height, TimeMs};
use quipu_genesis::text::read_period_bound;
use quipu_ledger::asset::{AccountStatus, AssetAction, StatementFilter, instructions_in};
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::policy::Name;
use quipu_ledger::range::KeyRange;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::{Bucket, BucketSet, stored_key};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::ledger::MEMBERS;
use super::{Runner, bytes, data, unsupported};
use crate::load;
use crate::run::{Rows as _, text};

pub(super) struct Rust {
    members: BTreeMap<&'static str, Ledgers>,
    dir: PathBuf,
    runtime: Runtime,
}

/// The answer to a step that has failed.
struct Failure(Value);

fn failure(code: &str, error: impl Display) -> Failure {
    Failure(json!({"error": code, "message": error.to_string()}))
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match &error {
            ReadError::Unavailable(Unavailable::NotKnownHere { .. }) => failure("not_known_here", error),
            _ => failure("other", error),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        match &error {
            WriteError::Failed { reason, detail, .. } => failure(detail.map_or(reason.code(), |it| it.code()), &error),
            _ => failure("other", error),
        }
    }
}

impl From<LinkedError> for Failure {
    fn from(error: LinkedError) -> Self {
        match error {
            LinkedError::Read(_, error) => error.into(),
            LinkedError::Write(_, error) => error.into(),
            error => failure(error.detail().map_or("other", |detail| detail.code()), error),
        }
    }
}

impl From<PlanError> for Failure {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Read(error) => error.into(),
            PlanError::Refused(detail, text, _) => failure(detail.code(), text),
            error => failure("invalid_request", error),
        }
    }
}

impl From<PrivateError> for Failure {
    fn from(error: PrivateError) -> Self {
        failure(error.code(), error)
    }
}

fn invalid(error: impl Display) -> Failure {
    failure("invalid_request", error)
}

impl Rust {
    /// `ledger` has the genesis of the first ledger.
    pub(super) fn new(keys: &Path, ledger: &Path) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let connect = |name| load::ledger(ledger, &keys.join(format!("{name}.key")), Duration::from_secs(60));
        let members = runtime.block_on(async { MEMBERS.map(|name| (name, Ledgers::new(connect(name)))).into() });
        Self { members, dir: keys.to_owned(), runtime }
    }

    fn call<'a>(&'a self, step: &'a Value) -> Call<'a> {
        let ledgers = &self.members[step["as"].as_str().unwrap()];
        Call { step, ledgers, ledger: ledgers.first(), namespace: Namespace::new(text(&step["namespace"])).unwrap() }
    }

    /// The signed transaction of a step `apply`.
    pub(super) fn sign(&self, step: &Value) -> Vec<u8> {
        let call = self.call(step);
        let writer = call.ledger.writer().with_lifetime(Duration::from_secs(8));
        writer.sign(call.operations()).unwrap().bytes().to_vec()
    }
}

impl Runner for Rust {
    fn run(&mut self, step: &Value) -> Value {
        let log = self.dir.join("rust.log");
        let subscriber =
            tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(File::create(&log).unwrap());
        let _logging = subscriber.set_default();
        let result = self.runtime.block_on(Box::pin(self.call(step).run(&self.dir)));
        let mut answer = result.map_or_else(|Failure(answer)| answer, |result| json!({"result": result}));
        answer["warnings"] = fs::read_to_string(log).unwrap().lines().collect();
        answer
    }
}

/// One step of one member.
struct Call<'a> {
    step: &'a Value,
    ledgers: &'a Ledgers,
    ledger: &'a Ledger,
    namespace: Namespace,
}

fn entry_result(entry: Option<Entry>) -> Value {
    json!({"value": entry.as_ref().map(|it| data(&it.value)), "version": entry.map(|it| it.version.to_string())})
}

fn scan_result(entries: impl Iterator<Item = Entry>) -> Value {
    json!({"entries": Vec::from_iter(entries.map(|it| [data(&it.key), data(&it.value)]))})
}

impl Call<'_> {
    async fn run(&self, dir: &Path) -> Result<Value, Failure> {
        let Self { step, ledger, namespace, .. } = self;
        if let Some(shards) = self.ledgers.shards(namespace).await? {
            return Box::pin(self.on_shards(&shards)).await;
        }
        Ok(match step["do"].as_str().unwrap() {
            "apply" => ledger.writer().apply(&self.operations()).await.map(|_| json!({}))?,
            "get" => entry_result(
                ledger.reader().get_at(namespace, &bytes(&step["key"]), self.height().await?, Linearizable).await?.0,
            ),
            "scan" => {
                let mut options = ReadOptions::default();
                options.at = self.height().await?;
                scan_result(ledger.client.scan_range(&self.range(), &options, ledger.timeout).await?.items.into_iter())
            }
            "history" => self.history().await?,
            "watch" | "payments" => self.follow().await?,
            "instruct" => Box::pin(self.instruct()).await?,
            "balance" | "statement" => self.account().await?,
            _ => Box::pin(self.private(dir)).await?,
        })
    }

    fn operations(&self) -> Vec<Operation> {
        let parse = |it: &Value| parse_operation(it.clone(), &self.namespace).unwrap().operation().unwrap().clone();
        self.step["operations"].rows().iter().map(parse).collect()
    }

    fn range(&self) -> KeyRange {
        let mut range = KeyRange::new(self.namespace.clone(), bytes(&self.step["prefix"]));
        range.reverse = self.step["reverse"] == true;
        range
    }

    fn at(&self) -> Result<Option<At>, Failure> {
        self.step["at"].as_str().map(str::parse).transpose().map_err(invalid)
    }

    async fn height(&self) -> Result<Option<Height>, Failure> {
        Ok(match self.at()? {
            None => None,
            Some(At::Height(height)) => Some(height),
            Some(At::Before(end)) => Some(self.ledger.reader().height_before(end).await?),
        })
    }

    fn bound(&self, name: &str) -> Result<Option<TimeMs>, Failure> {
        self.step[name].as_str().map(read_period_bound).transpose().map_err(invalid)
    }

    async fn period(&self) -> Result<ReadOptions<Version>, Failure> {
        let mut options = ReadOptions::default();
        if let Some(since) = self.bound("since")? {
            options.after =
                Some(Version { height: self.ledger.reader().height_before(since).await?, position: u32::MAX });
        }
        if let Some(until) = self.bound("until")? {
            options.at = Some(self.ledger.reader().height_before(until).await?);
        }
        Ok(options)
    }

    async fn on_shards(&self, shards: &Shards) -> Result<Value, Failure> {
        let kind = self.step["do"].as_str().unwrap();
        let key = self.step.get("key").or(self.step.get("prefix")).map(bytes).unwrap_or_default();
        let only = if kind == "scan" { Bucket::of_prefix(&key) } else { Some(Bucket::of(&key)) };
        let buckets = BucketSet::from_iter(Bucket::all().filter(|bucket| only.is_none_or(|only| only == *bucket)));
        let past = match self.at()? {
            Some(At::Before(end)) => shards.serving_before(&buckets, end, Linearizable).await?,
            _ => None,
        };
        let entries =
            |listing: quipu_client::linked::ShardListing| scan_result(listing.items.into_iter().map(|(_, it)| it));
        Ok(match (kind, past.as_deref()) {
            ("apply", _) => shards.apply(&self.operations()).await.map(|_| json!({}))?,
            ("get", Some([shard])) => {
                let read = shard
                    .ledger
                    .reader()
                    .get_at(&self.namespace, &stored_key(&key), Some(shard.height), Linearizable)
                    .await;
                entry_result(read?.0)
            }
            ("get", _) => entry_result(shards.get(&key, None, Linearizable).await?.0),
            ("scan", Some(past)) => {
                entries(PastShard::scan(past, &self.range(), None, usize::MAX, Linearizable).await?)
            }
            ("scan", None) => entries(shards.scan(&self.range(), None, usize::MAX, Linearizable).await?),
            _ => return Err(Failure(unsupported())),
        })
    }

    async fn history(&self) -> Result<Value, Failure> {
        let Self { step, ledger, namespace, .. } = self;
        let versions =
            ledger.client.history(namespace, &bytes(&step["key"]), &self.period().await?, ledger.timeout).await?.items;
        let mut times = Vec::new();
        for entry in &versions {
            times.push(ledger.reader().block(entry.version.height).await?.block().header().time.to_string());
        }
        Ok(
            json!({"values": Vec::from_iter(versions.iter().map(|it| it.value.as_ref().map(|value| data(value)))), "times": times}),
        )
    }

    async fn context(&self) -> Result<AssetContext, PlanError> {
        AssetContext::online(&self.ledger.client, self.ledger.signer().public(), self.ledger.timeout).await
    }

    /// The writes or the payments in the blocks so far.
    async fn follow(&self) -> Result<Value, Failure> {
        let step = self.step;
        let reader = self.ledger.reader();
        let from = text(&step["from"]).parse().unwrap();
        let last = reader.height(Linearizable).await?;
        At::check_start(from, last).map_err(invalid)?;
        let mut blocks = reader.blocks(from..=last);
        let mut operations = Vec::new();
        while let Some(recorded) = blocks.next().await.transpose()? {
            let transactions = recorded.block().transactions().iter().zip(recorded.outcomes());
            let applied = transactions.filter(|(_, outcome)| **outcome == Outcome::Applied);
            operations.extend(applied.flat_map(|(it, _)| it.body().operations.clone()));
        }
        operations.retain(|it| it.writes() && *it.namespace() == self.namespace);
        if step["do"] == "watch" {
            let write = |operation: &Operation| match operation {
                Operation::Put { key, value, .. } => json!([data(key), data(value)]),
                other => json!([data(other.key()), null]),
            };
            let writes = operations.iter().filter(|it| it.key().starts_with(&bytes(&step["prefix"])));
            return Ok(json!({"writes": Vec::from_iter(writes.map(write))}));
        }
        let payee = self.context().await?.account(step["payee"].as_str())?;
        let mut payments = instructions_in(&operations);
        payments.retain(|it| match &it.instruction.action {
            _ if it.instruction.asset.as_str() != step["asset"] => false,
            AssetAction::Order(payment) | AssetAction::Refund { payment, .. } => payment.to == payee,
            action => action.refundable_payment().is_some_and(|payment| payment.to == payee),
        });
        Ok(json!({"ids": Vec::from_iter(payments.iter().map(|it| it.id.id.as_str()))}))
    }

    /// The planner only translates the text here, so that the checks are those of `Writer::instruct`.
    async fn instruct(&self) -> Result<Value, Failure> {
        let parsed = parse_operation(self.step["instruction"].clone(), &self.namespace).map_err(invalid)?;
        let Step::Instruction(mut draft) = parsed else { panic!("{parsed:?} is no instruction") };
        let written = draft.id.take();
        let mut context = self.context().await?;
        let prepared = draft.prepare(&mut context, &[]).await?;
        let name = &prepared.instruction.asset;
        let stored = context.assets(&self.namespace).await?.asset(name).await?;
        let asset =
            stored.or_else(|| Asset::new(self.namespace.clone(), name.clone(), prepared.definition.clone())).unwrap();
        let scoped = |id: Name| Name::new(draft.id_scope.prefix(&prepared.instruction) + id.as_str()).unwrap();
        let id = written.map_or(prepared.id.id.clone(), scoped);
        let writer = self.ledger.writer().with_memo(self.step["memo"].as_str().unwrap_or_default());
        Ok(json!({"repeated": writer.instruct(&asset, id, prepared.instruction.action).await?.repeated}))
    }

    async fn account(&self) -> Result<Value, Failure> {
        let mut context = self.context().await?;
        let name = Name::new(text(&self.step["asset"])).unwrap();
        let account = context.account(self.step["account"].as_str())?;
        let decimals = context.definition(&self.namespace, &name).await?.decimals;
        let assets = context.assets(&self.namespace).await?;
        if self.step["do"] == "statement" {
            let filter = StatementFilter { since: self.bound("since")?, until: self.bound("until")?, reverse: false };
            let lines = assets.statement_lines(&account, &name, filter, &ReadOptions::default()).await?;
            let postings = lines.into_iter().flat_map(|it| it.items).map(|line| line.posting);
            let postings = postings.map(|it| json!([it.kind.name(), decimals.format(it.amount)]));
            return Ok(json!({"postings": Vec::from_iter(postings)}));
        }
        let at = self.height().await?;
        let Some(balance) = assets.balance(&account, &name, at).await? else { return Ok(json!({})) };
        let status = AccountStatus::name(assets.status(&account, &name, at).await?);
        Ok(
            json!({"available": decimals.format(balance.value.available), "held": decimals.format(balance.value.held), "status": status}),
        )
    }

    async fn private(&self, dir: &Path) -> Result<Value, Failure> {
        let values = PrivateNamespace::open(self.ledger.writer(), self.namespace.clone()).await?;
        let vault = Vault::open(dir.join("vault").to_str().unwrap())?;
        let identity = Identity::load(&dir.join("our.age"))?;
        let key = text(&self.step["key"]);
        Ok(match self.step["do"].as_str().unwrap() {
            "private_put" => {
                values.put(&vault, &identity, &key, &bytes(&self.step["value"]), &[]).await.map(|_| json!({}))?
            }
            "private_erase" => values.erase(&vault, &key).await.map(|_| json!({}))?,
            _ => match values.get(&vault, &identity, &key, self.height().await?).await {
                Err(PrivateError::NotFound(_)) => json!({}),
                found => json!({"value": data(found?.value())}),
            },
        })
    }
}
