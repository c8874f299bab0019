//! Gives the gateway the parser and the planner of `tx apply`, so that an operation means the same in both.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quipu_client::linked::Ledgers;
use quipu_gateway::{Connect, Draft, PlanError, PlanOptions, Planned, Planner, Source};
use quipu_genesis::Genesis;
use quipu_ledger::operation::Namespace;

use crate::args::GlobalArgs;
use crate::commands::data::asset::context::{AssetContext, KnownAssets};
use crate::commands::data::asset::draft::DraftAction;
use crate::commands::data::asset::plan::{Plan, Step};
use crate::commands::data::tx::apply::file;
use crate::error::{CliError, ExitKind};
use crate::output::{Output, OutputFormat};
use crate::rpc::claims::ClaimArgs;
use crate::session::keys::{connect_key, load_signer};
use crate::session::{SUBMIT_TIMEOUT, Session};

/// The age of the cached membership and assets at which one transfer reads them again, while others go on.
const REFRESH_AGE: Duration = Duration::from_secs(1);
/// The age from which no transfer uses them.
const MAX_AGE: Duration = Duration::from_secs(2);
/// Drops the notes that the planner has for a terminal.
const SILENT: Output = Output::new(OutputFormat::Json);

struct MemberPlanner {
    session: Session,
    ledgers: Ledgers,
    cache: Mutex<Option<AssetCache>>,
}

struct AssetCache {
    known: KnownAssets,
    read_at: Instant,
    is_refreshing: bool,
}

struct Steps<'p> {
    planner: &'p MemberPlanner,
    steps: Vec<Step>,
}

/// Opens keys as `--key` does.
pub(super) fn connector(global: &GlobalArgs, genesis: Genesis) -> Result<Connect, CliError> {
    let (connection_key, global) = (connect_key(global)?, global.clone());
    let open = move |key: &str| -> Result<Box<dyn Planner>, CliError> {
        let key = load_signer(&global, key.as_ref())?;
        let connection_key = Arc::clone(connection_key.as_ref().unwrap_or(&key));
        let session = Session::connect(genesis.clone(), connection_key, global.contacts(), global.timeout)?;
        let session = session.signing_with(key);
        Ok(Box::new(MemberPlanner {
            ledgers: session.ledgers(&global, global.timeout.unwrap_or(SUBMIT_TIMEOUT)),
            session,
            cache: Mutex::default(),
        }))
    };
    Ok(Arc::new(move |key| open(key).map_err(|error| with_hint(&error))))
}

impl Planner for MemberPlanner {
    fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    fn parse(&self, source: Source<'_>, namespace: &Namespace) -> Result<Box<dyn Draft + '_>, String> {
        let steps = match source {
            Source::List(object) => file::parse_field(object, namespace)?,
            Source::One(operation) => vec![file::parse_operation(operation, namespace)?],
        };
        Ok(Box::new(Steps { planner: self, steps }))
    }
}

impl MemberPlanner {
    /// The cache and when it was read, unless this caller should read it again.
    fn cached(&self) -> Option<(KnownAssets, Instant)> {
        let mut cache = self.cache.lock();
        let cache = cache.as_mut().filter(|cache| cache.read_at.elapsed() < MAX_AGE)?;
        let is_usable = cache.read_at.elapsed() < REFRESH_AGE || std::mem::replace(&mut cache.is_refreshing, true);
        is_usable.then(|| (cache.known.clone(), cache.read_at))
    }

    fn remember(&self, known: KnownAssets, read_at: Instant) {
        match &mut *self.cache.lock() {
            Some(cache) if cache.read_at > read_at => {}
            Some(cache) if cache.read_at == read_at => cache.known = known,
            cache => {
                *cache = Some(AssetCache {
                    known,
                    read_at,
                    is_refreshing: false,
                });
            }
        }
    }
}

impl Draft for Steps<'_> {
    fn namespaces(&self) -> BTreeSet<Namespace> {
        self.steps.iter().map(|step| step.namespace().clone()).collect()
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
            let (session, timeout) = (&self.planner.session, self.planner.ledgers.first().timeout);
            let claims = ClaimArgs { owner: options.owner };
            let claims = claims.online(session, timeout);
            let claimed = Box::pin(claims.add_in(&options.owned, &planned.operations)).await;
            let claimed = claimed.map_err(CliError::from)?;
            Ok(Planned {
                origins: repeat_n(None, claimed.added).chain(planned.origins).collect(),
                operations: claimed.operations,
            })
        })
    }
}

impl<'p> Steps<'p> {
    /// The plan, if there are only puts, deletes and requires.
    fn plain(&self) -> Option<Planned> {
        let operations = self.steps.iter().map(|step| match step {
            Step::Operation(operation) => Some(operation.clone()),
            _ => None,
        });
        Some(Planned {
            operations: operations.collect::<Option<_>>()?,
            origins: (0..).take(self.steps.len()).map(Some).collect(),
        })
    }

    /// Only transfers use the cache. With an outdated issuer, for example, an issue would pay from the wrong account.
    async fn resolve(&self, options: &PlanOptions<'_>) -> Result<Planned, CliError> {
        let (planner, session) = (self.planner, &self.planner.session);
        let uses_cache = self.steps.iter().all(|step| match step {
            Step::Instruction(draft) => matches!(draft.action, DraftAction::Transfer(_)),
            step => matches!(step, Step::Operation(_)),
        });
        let mut cached = uses_cache.then(|| planner.cached()).flatten();
        let (plan, read_at) = loop {
            let Some((known, read_at)) = cached.take() else {
                let (read_at, context) = (Instant::now(), AssetContext::online(session, SILENT).await?);
                break (self.build(context, options).await?, read_at);
            };
            // An unknown party may have joined since the membership was read.
            let plan = self
                .build(AssetContext::resume(session, SILENT, known), options)
                .await?;
            if plan.knows_all_parties() {
                break (plan, read_at);
            }
        };
        let planned = Planned {
            operations: plan.operations()?,
            origins: plan.step_numbers().map(|number| number.try_into().ok()).collect(),
        };
        if uses_cache {
            planner.remember(plan.into_known(), read_at);
        }
        Ok(planned)
    }

    async fn build(&self, context: AssetContext<'p>, options: &PlanOptions<'_>) -> Result<Plan<'p>, CliError> {
        let mut plan = Plan::new(context);
        for (number, step) in self.steps.iter().enumerate() {
            let (mut step, id) = (step.clone(), (options.default_id)(number));
            if let Step::Instruction(draft) = &mut step {
                match draft.action {
                    DraftAction::Order(_) if !options.has_memo => {
                        return Err(CliError::usage("a forced transfer needs a reason in `memo`"));
                    }
                    // These get the default id afterwards, which saves the reads for other spellings of a written id.
                    DraftAction::Transfer(_) | DraftAction::Hold(..) => {}
                    _ => draft.id = draft.id.take().or_else(|| id.clone()),
                }
            }
            plan.add(&step, None).await.map_err(|error| CliError {
                message: format!("operation {number}: {}", error.message),
                ..error
            })?;
            plan.make_repeatable(id.as_ref()).await?;
        }
        Ok(plan)
    }
}

fn with_hint(error: &CliError) -> String {
    format!("{}; {}", error.message, error.hint)
        .trim_end_matches("; ")
        .to_owned()
}

impl From<CliError> for PlanError {
    fn from(error: CliError) -> Self {
        match (error.exit, &error.code) {
            // A request has these two options as fields.
            (ExitKind::Usage, _) => Self::Invalid(
                with_hint(&error)
                    .replace("--owner", "`owner`")
                    .replace("--from", "`from`"),
            ),
            (ExitKind::Rejected, Cow::Borrowed("stranger" | "unknown_member")) => Self::NotAMember,
            (ExitKind::Rejected, Cow::Borrowed(code)) => {
                Self::Refused(error.detail.map_or(code, |detail| detail.code()), error.message)
            }
            _ => Self::Unavailable(error.message),
        }
    }
}
