//! The [`Planner`] of `quipu gateway`. It uses the parser and the planner of `quipu tx apply`, so that an operation means
//! the same in both.

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quipu_client::linked::Ledgers;
use quipu_client::plan::{self, AssetContext, DraftAction, Plan, Step};
use quipu_client::protocol::CloseCode;
use quipu_client::{ClaimError, ClientError, ReadError};
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::Namespace;

use super::{Draft, PlanError, PlanOptions, Planned, Planner, Source};

/// The age of the cached membership and assets at which one transfer reads them again, while others go on.
const REFRESH_AGE: Duration = Duration::from_secs(1);
/// The age from which no transfer uses them.
const MAX_AGE: Duration = Duration::from_secs(2);

/// Plans the transactions of the member who signs for the first of its ledgers.
pub struct MemberPlanner {
    ledgers: Ledgers,
    sender: PublicKey,
    read_timeout: Duration,
    allows_weaker_freeze: bool,
    cache: Mutex<Option<AssetCache>>,
}

struct AssetCache {
    known: AssetContext,
    read_at: Instant,
    is_refreshing: bool,
}

struct Steps<'p> {
    planner: &'p MemberPlanner,
    steps: Vec<Step>,
    /// Those of the last plan.
    warnings: Mutex<Vec<String>>,
}

impl Planner for MemberPlanner {
    fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    fn parse(&self, source: Source<'_>, namespace: &Namespace) -> Result<Box<dyn Draft + '_>, String> {
        let steps = match source {
            Source::List(object) => plan::parse_field(object, namespace),
            Source::One(operation) => plan::parse_operation(operation, namespace).map(|step| vec![step]),
        };
        let steps = steps.map_err(|error| error.to_string())?;
        Ok(Box::new(Steps { planner: self, steps, warnings: Mutex::default() }))
    }
}

impl MemberPlanner {
    /// `read_timeout` applies to each read of the membership or of an asset.
    #[must_use]
    pub fn new(ledgers: Ledgers, read_timeout: Duration) -> Self {
        let sender = ledgers.first().signer().public();
        Self { sender, ledgers, read_timeout, allows_weaker_freeze: false, cache: Mutex::default() }
    }

    /// Sets [`AssetContext::allows_weaker_freeze`] for all plans.
    #[must_use]
    pub const fn with_weaker_freezes(mut self, is_allowed: bool) -> Self {
        self.allows_weaker_freeze = is_allowed;
        self
    }

    /// The cache and when it was read, unless this caller should read it again.
    fn cached(&self) -> Option<(AssetContext, Instant)> {
        let mut cache = self.cache.lock();
        let cache = cache.as_mut().filter(|cache| cache.read_at.elapsed() < MAX_AGE)?;
        let is_usable = cache.read_at.elapsed() < REFRESH_AGE || std::mem::replace(&mut cache.is_refreshing, true);
        is_usable.then(|| (cache.known.clone(), cache.read_at))
    }

    fn remember(&self, known: AssetContext, read_at: Instant) {
        match &mut *self.cache.lock() {
            Some(cache) if cache.read_at > read_at => {}
            Some(cache) if cache.read_at == read_at => cache.known = known,
            cache => {
                *cache = Some(AssetCache { known, read_at, is_refreshing: false });
            }
        }
    }
}

impl Draft for Steps<'_> {
    fn namespaces(&self) -> BTreeSet<Namespace> {
        self.steps.iter().map(|step| step.namespace().clone()).collect()
    }

    fn steps_mut(&mut self) -> Option<&mut [Step]> {
        Some(&mut self.steps)
    }

    fn plan<'a>(&'a self, options: PlanOptions<'a>) -> BoxFuture<'a, Result<Planned, PlanError>> {
        Box::pin(async move {
            let planned = match self.plain() {
                Some(planned) => planned,
                None => Box::pin(self.resolve(&options)).await?,
            };
            if options.owned.is_empty() && options.owner.is_none() {
                return Ok(planned);
            }
            let ledger = self.planner.ledgers.first();
            let owner = options.owner.as_deref();
            let claims = ledger.client.claims(self.planner.sender, owner, ledger.timeout);
            let claimed = Box::pin(claims.add_in(&options.owned, &planned.operations)).await?;
            Ok(Planned {
                origins: repeat_n(None, claimed.added).chain(planned.origins).collect(),
                operations: claimed.operations,
            })
        })
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }
}

impl Steps<'_> {
    /// The plan, if there are only puts, deletes and requires.
    fn plain(&self) -> Option<Planned> {
        let operations = self.steps.iter().map(|step| step.operation().cloned());
        Some(Planned {
            operations: operations.collect::<Option<_>>()?,
            origins: (0..).take(self.steps.len()).map(Some).collect(),
        })
    }

    /// Only transfers use the cache. With an outdated issuer, for example, an issue would pay from the wrong account.
    async fn resolve(&self, options: &PlanOptions<'_>) -> Result<Planned, PlanError> {
        let planner = self.planner;
        let client = &self.planner.ledgers.first().client;
        let uses_cache = self.steps.iter().all(|step| match step {
            Step::Instruction(draft) => matches!(draft.action, DraftAction::Transfer(_)),
            step => matches!(step, Step::Operation(_)),
        });
        let mut cached = uses_cache.then(|| planner.cached()).flatten();
        let (plan, read_at) = loop {
            let Some((known, read_at)) = cached.take() else {
                let read_at = Instant::now();
                let context = AssetContext::online(client, planner.sender, planner.read_timeout).await?;
                break (self.build(context, options).await?, read_at);
            };
            // An unknown party may have joined since the membership was read.
            let plan = self.build(known, options).await?;
            if plan.knows_all_parties() {
                break (plan, read_at);
            }
        };
        let planned = Planned {
            operations: plan.operations()?,
            origins: plan.step_numbers().map(|number| number.try_into().ok()).collect(),
        };
        *self.warnings.lock() = Vec::from_iter(plan.warnings());
        if uses_cache {
            planner.remember(plan.into_context(), read_at);
        }
        Ok(planned)
    }

    async fn build(&self, mut context: AssetContext, options: &PlanOptions<'_>) -> Result<Plan, PlanError> {
        context.allows_weaker_freeze = self.planner.allows_weaker_freeze;
        let mut plan = Plan::new(context);
        for (number, step) in self.steps.iter().enumerate() {
            if step.needs_memo() && !options.has_memo {
                return Err(PlanError::Invalid("a forced transfer needs a reason in `memo`".to_owned()));
            }
            let mut step = step.clone();
            let id = (options.default_id)(number);
            if let Step::Instruction(draft) = &mut step {
                match draft.action {
                    // These get the default id afterwards, which saves the reads for other spellings of a written id.
                    DraftAction::Transfer(_) | DraftAction::Hold(..) => {}
                    _ => draft.id = draft.id.take().or_else(|| id.clone()),
                }
            }
            let added = plan.add(&step).await;
            added.map_err(|error| convert(&error, format!("operation {number}: {error}")))?;
            plan.make_repeatable(id.as_ref()).await?;
        }
        Ok(plan)
    }
}

/// The error for a failed plan, with `message` as its text.
fn convert(error: &plan::PlanError, message: String) -> PlanError {
    match error {
        plan::PlanError::Read(error) => unreadable(error, message),
        plan::PlanError::Random(_) => PlanError::Unavailable(message),
        plan::PlanError::Refused(detail, ..) => PlanError::Refused(detail.code(), message),
        plan::PlanError::WrongPolicy(_) => PlanError::Refused("wrong_policy", message),
        plan::PlanError::WeakensFreeze(..) => {
            let advice = "confirm that with `replace`, or start the gateway with QUIPU_ALLOW_WEAKER_FREEZE=true";
            PlanError::Refused("weakens_freeze", format!("{message}; {advice}"))
        }
        plan::PlanError::LevelTooLow(_) | plan::PlanError::LevelLacksAllowances(_) => {
            PlanError::Refused("level_too_low", message)
        }
        _ => invalid(message, &error.hint(|field| format!("`{field}`"))),
    }
}

fn invalid(message: String, hint: &str) -> PlanError {
    match hint {
        "" => PlanError::Invalid(message),
        _ => PlanError::Invalid(format!("{message}; {hint}")),
    }
}

fn unreadable(error: &ReadError, message: String) -> PlanError {
    match error {
        ReadError::Client(ClientError::Refused { code, .. }) if *code == CloseCode::Stranger => PlanError::NotAMember,
        _ => PlanError::Unavailable(message),
    }
}

impl From<plan::PlanError> for PlanError {
    fn from(error: plan::PlanError) -> Self {
        convert(&error, error.to_string())
    }
}

impl From<ClaimError> for PlanError {
    fn from(error: ClaimError) -> Self {
        match &error {
            ClaimError::Read(cause) => unreadable(cause, error.to_string()),
            ClaimError::NotAMember => Self::NotAMember,
            _ => invalid(error.to_string(), &error.hint()),
        }
    }
}
