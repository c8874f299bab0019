//! The route that lists the postings of an account, with its running balance.

use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::asset::{self, Account, Balance, Decimals, Posting, StatementFilter, StatementLine};
use quipu_ledger::membership::Membership;
use quipu_ledger::policy::Name;
use quipu_ledger::store::{ReadView, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::asset_records::{AssetNamespace, account_key};
use crate::api::http::cursor::PageCursor;
use crate::api::http::params::Params;
use crate::api::http::time::Period;
use crate::api::http::{Api, ApiResult, names, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Decimal, Digest, Number, Text, TextOrNull, TransactionPosition, parse_version};
use crate::server::problem::{NOT_FOUND, Problem};

/// The effect of one instruction on an account.
#[derive(Debug, Serialize, ToSchema)]
pub struct PostingView {
    /// The time of the block, in milliseconds since the Unix epoch.
    time: Number,
    /// The id of the transaction.
    transaction: Digest,
    version: TransactionPosition,
    /// The owner who gave the instruction and chose its id.
    owner: String,
    id: String,
    /// `transfer`, `hold`, `post` or `void`. From level 4 also `order` (by the issuer), `refund` or `takeover`.
    kind: &'static str,
    /// The other account of the payment or the hold.
    counterparty: String,
    /// The id of the hold that was posted or voided.
    hold: Option<String>,
    /// The change of `balance`. It is negative for the payer, and zero for a hold or a void.
    amount: Decimal,
    /// The change of `held`.
    held_change: Decimal,
    /// The available amount after the instruction.
    available: Decimal,
    /// The held amount after the instruction.
    held: Decimal,
    /// The sum of `available` and `held`.
    balance: Decimal,
    /// The reference: the memo of the transaction. Null if that is empty, and for a payment in an intent.
    #[schema(value_type = TextOrNull, required = false)]
    memo: Option<Text>,
    /// The id of the payment that a refund pays back.
    original: Option<String>,
    /// The owner of that id.
    original_owner: Option<String>,
}

/// A page of a statement.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct PostingPage {
    /// The postings, in the requested order. A transaction is never split, so there can be more than `limit`.
    postings: Vec<PostingView>,
    /// Pass this as `after` to get the next page; null on the last page.
    next: Option<String>,
    /// The statement covers the blocks up to this height.
    height: Number,
    /// The account's `balance` just before `since`, or zero without it. Null if this node lacks that history.
    opening_balance: Option<Decimal>,
    /// Its `balance` just before `until`, or else at `height`. Null if this node lacks that history.
    closing_balance: Option<Decimal>,
    /// Why the page may not be what the caller has meant.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Get the statement of an account
#[utoipa::path(
    get,
    path = "/v1/assets/{namespace}/{asset}/accounts/{account}/statement",
    operation_id = "get_statement",
    tag = "assets",
    params(
        spec::DottedNamespace, spec::Asset,
        ("account" = String, Path, description = "OWNER or OWNER%2FLABEL, percent-encoded"),
        ("after" = Option<String>, Query, pattern = r"^[0-9]+\.[0-9]+(-[0-9]+)?$",
            description = "The `next` of the previous page, or a version as HEIGHT.POSITION"),
        ("at" = Option<String>, Query, description = "Only postings up to this height, time or date; default: all"),
        spec::Period,
        ("reverse" = Option<bool>, Query, description = "Newest first; repeat it with each `after`"),
        spec::Limit, spec::Consistency,
    ),
    responses(
        (status = 200, description = "The postings; a short or empty page may still have a `next`", body = PostingPage),
        (status = 404, description = "There is no such account, or this node lacks that part of its history"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.dotted_namespace(2)?;
    let asset = params.name(3, "asset")?;
    let limit = params.take_limit()?;
    let consistency = params.take_consistency()?;
    let period @ Period { since, until } = Period::from_params(&mut params)?;
    let filter = StatementFilter { since, until, reverse: params.take_parsed("reverse")?.unwrap_or(false) };
    let cursor = PageCursor::from_params(&api, &mut params, consistency, parse_version).await?;
    params.reject_unknown()?;
    let namespace = AssetNamespace::open(&api, namespace, cursor.at, cursor.consistency(&api, consistency)).await?;
    let account = names::account(&params.dotted_segment(5, "account")?, &namespace.membership)?;
    let records = api.records(cursor.at)?;
    let (definition, _) = namespace.definition(&records, &asset)?;
    let height = records.height;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let page = records
        .read(|view| view.statement_lines(&namespace.name, (&account, &asset), filter, (cursor.after, height), limit))?
        .ok_or_else(|| Problem::new(NOT_FOUND, format!("the account '{account}' is not open in '{asset}'")))?;
    let view = |line| PostingView::of_line(line, definition.decimals, &namespace.membership);
    let total = |time| {
        records.read(|view| match total_before(view, &namespace, &account, &asset, time, height) {
            Err(error) if matches!(error, StoreError::NotHere { .. }) || error.is_archive_failure() => Ok(None),
            total => total,
        })
    };
    let opening = filter.since.map_or(Ok(Some(0)), |since| total(Some(since)))?;
    let decimal = |units| Decimal::new(definition.decimals, units);
    memory.json(&PostingPage {
        postings: page.items.iter().map(view).collect(),
        next: page.next.map(|next| cursor.next(next, height)),
        height: height.into(),
        opening_balance: opening.map(decimal),
        closing_balance: total(filter.until)?.map(decimal),
        warning: period.warning(),
    })
}

/// Like [`quipu_client::Assets::total_before`], from the local store.
fn total_before(
    view: &ReadView<'_>,
    namespace: &AssetNamespace,
    account: &Account,
    asset: &Name,
    time: Option<TimeMs>,
    at: Height,
) -> Result<Option<i128>, StoreError> {
    let filter = StatementFilter { since: time, ..StatementFilter::default() };
    let mut after = None;
    let mut has_more = time.is_some();
    while has_more
        && let Some(page) = view.statement_lines(&namespace.name, (account, asset), filter, (after, at), 1)?
    {
        if let Some(StatementLine { posting, .. }) = page.items.first() {
            return Ok(Some(posting.total_before()));
        }
        after = page.next;
        has_more = page.next.is_some();
    }
    let key = account_key(account, asset);
    let record = match view.get(&namespace.balances, &key)? {
        Some(record) if record.version.height > at => view.get_at(&namespace.balances, &key, at)?,
        unchanged => unchanged,
    };
    let Some(record) = record else { return Ok(Some(0)) };
    let balance = asset::decode::<Balance>(&record.value).ok();
    Ok(balance.map(|balance| balance.available.saturating_add(balance.held)))
}

impl PostingView {
    /// The view of a posting in an asset with these `decimals`. `membership` shortens the names of owners.
    pub fn new(posting: &Posting, decimals: Decimals, membership: &Membership) -> Self {
        let decimal = |units| Decimal::new(decimals, units);
        Self {
            time: posting.time.into(),
            transaction: posting.transaction.into(),
            version: posting.version.into(),
            owner: posting.id.owner.to_text(membership),
            id: posting.id.id.as_str().to_owned(),
            kind: posting.kind.name(),
            counterparty: posting.counterparty.to_text(membership),
            hold: posting.hold.as_ref().map(|hold| hold.as_str().to_owned()),
            amount: decimal(posting.amount),
            held_change: decimal(posting.held_change),
            available: decimal(posting.available),
            held: decimal(posting.held),
            balance: decimal(posting.available.saturating_add(posting.held)),
            memo: None,
            original: None,
            original_owner: None,
        }
    }

    /// Like [`Self::new`], with the references.
    pub fn of_line(line: &StatementLine, decimals: Decimals, membership: &Membership) -> Self {
        Self {
            memo: (!line.memo.is_empty()).then(|| line.memo.as_slice().into()),
            original: line.original.as_ref().map(|original| original.id.as_str().to_owned()),
            original_owner: line.original.as_ref().map(|original| original.owner.to_text(membership)),
            ..Self::new(&line.posting, decimals, membership)
        }
    }
}
