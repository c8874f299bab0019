//! Reads and checks a file of payments. Fields stay text until the asset's definition turns an amount into an integer.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use clap::Args;
use quipu_client::plan::text::read_name;
use quipu_client::plan::{
    AssetContext, Draft, DraftAction, DraftPayment, IdScope, Kinds, PlanError, Prepared, adopt_used_form,
    made_by_former_issuers, namesakes,
};
use quipu_ledger::asset::Payment;
use quipu_ledger::display::quoted;
use quipu_ledger::limits::MAX_MEMO_BYTES;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;
use quipu_records::{InputDiagnostics, InputError, RecordFileArgs, RecordInput, Row, Rows, is_padding, looks_rounded};

use super::amounts::{self, DecimalMark, Notation};
use super::earlier::{self, Earlier};
use super::ids;
use crate::commands::data::asset::id_scope::IdScopeArg;
use crate::error::CliError;
use crate::rpc::read_all;

/// All rows are kept in memory.
const MAX_ROWS: usize = 1_000_000;
const MAX_BATCH_BYTES: usize = 40;

/// Where a file has the parts of a payment.
#[derive(Args, Debug)]
pub(super) struct ColumnArgs {
    /// The asset of all payments. Needed if the file has no asset column.
    #[arg(long)]
    asset: Option<String>,
    /// The payer's account of all payments. Needed if the file has no from column.
    #[arg(long, value_name = "ACCOUNT")]
    from: Option<String>,
    /// For a file without ids: derive them from this name, such as wages-2030-01, and from each row's content. Use the
    /// same name to repeat the import, and a new one for every other file. A row that was edited is a new payment.
    #[arg(long, value_name = "NAME", value_parser = read_batch, conflicts_with = "id_column")]
    batch: Option<String>,
    /// The column with the payment's id.
    #[arg(long, value_name = "FIELD", default_value = "id")]
    id_column: String,
    /// The column with the payer's account.
    #[arg(long, value_name = "FIELD", default_value = "from")]
    from_column: String,
    /// The column with the payee's account.
    #[arg(long, value_name = "FIELD", default_value = "to")]
    to_column: String,
    /// The column with the amount.
    #[arg(long, value_name = "FIELD", default_value = "amount")]
    amount_column: String,
    /// The column with the asset (default: asset, or else currency).
    #[arg(long, value_name = "FIELD")]
    asset_column: Option<String>,
    /// The column with the payment's reference, which statements show; at most 1024 bytes (default: none).
    #[arg(long, value_name = "FIELD")]
    memo_column: Option<String>,
    /// Within what an id is unique. A row that was paid with the other scope is recognised.
    #[arg(long, value_enum, value_name = "SCOPE", default_value_t, conflicts_with = "batch")]
    id_scope: IdScopeArg,
    /// The decimal mark of the amounts. Needed for amounts such as 1,000 or 12.500, which have two readings.
    #[arg(long, value_enum, value_name = "MARK")]
    decimal_mark: Option<DecimalMark>,
    /// Compare ids byte for byte, as the ledger does, and do not read the payers' earlier payments. A row that was paid
    /// with another spelling of its id, or when a name meant another owner, is then paid again.
    #[arg(long)]
    exact_ids: bool,
}

fn read_batch(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > MAX_BATCH_BYTES {
        return Err(format!("the name of a batch has 1 to {MAX_BATCH_BYTES} bytes"));
    }
    Ok(text.to_owned())
}

/// The rows of a file, before the network has been asked about them.
pub(super) struct PaymentFile<'a> {
    input: &'a RecordInput,
    columns: &'a ColumnArgs,
    rows: Vec<WrittenRow>,
    /// The file has semicolons or a decimal comma, as in countries that write a thousand as 1.000.
    suggests_decimal_comma: bool,
    findings: InputDiagnostics,
}

struct WrittenRow {
    line: u64,
    id: Option<Name>,
    payment: DraftPayment,
    /// `None` if the row lacks the field.
    memo: Option<Vec<u8>>,
    is_amount_json_number: bool,
}

/// A payment that is ready to be signed.
pub(super) struct PaymentRow {
    pub(super) line: u64,
    pub(super) payment: Payment,
    pub(super) prepared: Prepared,
    /// The id without the prefix of its scope.
    pub(super) written_id: Name,
    pub(super) memo: Vec<u8>,
    pub(super) payer_kinds: Kinds,
    pub(super) payee_kinds: Kinds,
    /// If this is set, the row must not be sent.
    pub(super) earlier: Option<Box<Earlier>>,
}

impl<'a> PaymentFile<'a> {
    pub(super) fn read(
        input: &'a RecordInput,
        options: &RecordFileArgs,
        columns: &'a ColumnArgs,
    ) -> Result<Self, CliError> {
        let mut records = Rows::open(input, options, &columns.amount_column)?;
        let has_semicolons = records.detected().contains(&("delimiter", ";".into()));
        let mut rows = Vec::new();
        while let Some(row) = records.next().transpose()? {
            if rows.len() >= MAX_ROWS {
                let problem = InputError::whole(format!("has more than {MAX_ROWS} rows")).with_hint("split the file");
                return Err(input.error(problem).into());
            }
            let read = columns.payment(&row, !options.keep_whitespace).and_then(|payment| {
                Ok(WrittenRow {
                    line: row.line,
                    id: columns.id(&row, records.findings())?,
                    payment,
                    memo: columns.memo(&row)?,
                    is_amount_json_number: row.find(&columns.amount_column)?.is_some_and(|it| row.is_json_number(it)),
                })
            });
            rows.push(read.map_err(|problem| input.error(problem))?);
        }
        if rows.is_empty() {
            return Err(input.error(InputError::whole("holds no records")).into());
        }
        if let Some(column) = &columns.memo_column
            && rows.iter().all(|row| row.memo.is_none())
        {
            let problem = InputError::whole(format!("has no field {}", quoted(column)));
            return Err(input.error(problem.with_hint("check the name after --memo-column")).into());
        }
        input.check_unchanged()?;
        let has_decimal_comma = |row: &WrittenRow| amounts::apparent_mark(&row.payment.amount) == ',';
        Ok(Self {
            input,
            columns,
            suggests_decimal_comma: has_semicolons || rows.iter().any(has_decimal_comma),
            rows,
            findings: records.findings().clone(),
        })
    }

    /// Turns every row into an instruction, and finds those that were paid before. A row that repeats an earlier one,
    /// with its id, is left out.
    pub(super) async fn prepare(
        mut self,
        context: &mut AssetContext,
        namespace: &Namespace,
    ) -> Result<(Vec<PaymentRow>, InputDiagnostics), CliError> {
        let mut rows = Vec::<PaymentRow>::new();
        let mut index_of_id = BTreeMap::new();
        let ColumnArgs { batch, exact_ids, .. } = self.columns;
        let scope = IdScope::from(self.columns.id_scope);
        for written in std::mem::take(&mut self.rows) {
            let row = self.resolve(written, context, namespace).await?;
            if batch.is_some() {
                rows.push(row);
                continue;
            }
            let id = &row.written_id;
            let key = if *exact_ids { id.as_str().to_owned() } else { ids::canonical(id.as_str()) };
            let key = (row.prepared.id.owner.clone(), scope.prefix(&row.prepared.instruction) + &key);
            match rows.get(*index_of_id.entry(key).or_insert(rows.len())) {
                None => rows.push(row),
                Some(first) if first.prepared.instruction == row.prepared.instruction => {
                    self.findings.warn_at(row.line, "repeats an earlier row with its id, and is paid only once");
                }
                Some(first) => {
                    let text = format!("has the id {id} of line {}, but another payment", first.line);
                    let hint = if scope == IdScope::Owner && first.payment.from != row.payment.from {
                        "if each account has its own ids, pass --id-scope account"
                    } else {
                        "give each payment an id of its own"
                    };
                    let problem = InputError::at(row.line, text).with_hint(hint);
                    return Err(self.input.error(problem).into());
                }
            }
        }
        if let Some(batch) = batch {
            derive_ids(batch, &mut rows)?;
        }
        let assets = context.assets(namespace).await?;
        if *exact_ids {
            let labelled = rows.iter().filter(|row| row.payment.from.label.is_some());
            let own =
                BTreeMap::from_iter(labelled.map(|row| (row.prepared.id.clone(), row.prepared.instruction.clone())));
            let reads = rows.iter_mut().map(|row| adopt_used_form(&assets, &mut row.prepared, &row.written_id, &own));
            read_all(reads).await?;
        } else {
            earlier::find(&mut rows, batch.is_some(), scope, &assets, &context.members).await?;
        }
        let former = made_by_former_issuers(&assets, &Vec::from_iter(rows.iter().map(|row| &row.prepared))).await?;
        for warning in former.warnings {
            self.findings.warn(warning);
        }
        for (row, made) in rows.iter_mut().zip(former.made).filter(|(row, _)| row.earlier.is_none()) {
            row.earlier = made.map(|(id, instruction)| Box::new(Earlier::Paid(id, Box::new(instruction))));
        }
        self.warn_about(&rows, context).await;
        Ok((rows, self.findings))
    }

    async fn resolve(
        &mut self,
        mut row: WrittenRow,
        context: &mut AssetContext,
        namespace: &Namespace,
    ) -> Result<PaymentRow, CliError> {
        let line = row.line;
        let input = self.input;
        let locate = |error: PlanError| {
            let failure = CliError::from(error).context(format_args!("{}: line {line}", input.name().display()));
            let hint = format!("nothing was sent; {}", failure.hint);
            failure.hint(hint.trim_end_matches("; "))
        };
        let definition = context.definition(namespace, &row.payment.asset).await.map_err(locate)?;
        row.payment.amount = self.amount(&row, definition.decimals.places())?;
        let payer_kinds = row.payment.from.as_deref().map_or(Kinds::Stated, Kinds::of);
        let payee_kinds = Kinds::of(&row.payment.to);
        let mut draft = Draft::new(namespace.clone(), row.id, DraftAction::Transfer(row.payment));
        draft.id_scope = self.columns.id_scope.into();
        let prepared = draft.prepare(context, &[]).await.map_err(locate)?;
        Ok(PaymentRow {
            line,
            payment: prepared.payment().expect("a transfer has a payment").clone(),
            written_id: draft.id.unwrap_or_else(|| prepared.id.id.clone()),
            memo: row.memo.unwrap_or_default(),
            prepared,
            payer_kinds,
            payee_kinds,
            earlier: None,
        })
    }

    /// The row's amount with a decimal point and without separators, for an asset with `places` decimal places.
    fn amount(&mut self, row: &WrittenRow, places: u8) -> Result<String, CliError> {
        let DraftPayment { amount, asset, .. } = &row.payment;
        if row.is_amount_json_number {
            return Ok(amounts::with_certain_point(amount).to_owned());
        }
        if amount.contains("E+") {
            let text = "has an amount with an exponent; check that a spreadsheet has not rounded it";
            self.findings.warn_at(row.line, text);
        }
        let notation = Notation {
            mark: self.columns.decimal_mark,
            may_group_with_points: self.suggests_decimal_comma || places < 3,
        };
        notation.rewrite(amount, asset.as_str()).map_err(|error| {
            let problem = InputError::at(row.line, format!("has the amount {}, {error}", quoted(amount)));
            self.input.error(problem.with_hint(error.hint())).into()
        })
    }

    /// Warns about owners that may not be the intended ones, and about rows that were paid with another spelling.
    async fn warn_about(&mut self, rows: &[PaymentRow], context: &mut AssetContext) {
        let mut departed = BTreeSet::new();
        for row in rows {
            let line = row.line;
            let Payment { from, to, .. } = &row.payment;
            if matches!(row.earlier.as_deref(), Some(Earlier::Paid(id, _)) if *id != row.prepared.id) {
                let text = "was already paid with another spelling of its id, by a former issuer, or when a name meant another owner";
                self.findings.warn_at(line, text);
            }
            let mut warnings = BTreeSet::new();
            for (role, owner, kinds) in [("payer", &from.owner, row.payer_kinds), ("payee", &to.owner, row.payee_kinds)]
            {
                if context.members.includes(owner) {
                    if kinds == Kinds::Either && namesakes(owner).iter().rev().all(|it| context.members.includes(it)) {
                        warnings.insert(
                            "names both a member and an organisation, and means the member; write \
                             member:NAME or organisation:NAME",
                        );
                    }
                } else if !context.has_left(owner).await {
                    warnings.insert("names an owner that is neither a member nor an organisation");
                } else if departed.insert(owner) {
                    let cause = context.departure(owner);
                    self.findings
                        .warn(format!("line {line}: the {role} {cause}, so nobody can spend from its accounts"));
                }
            }
            for text in warnings {
                self.findings.warn_at(line, text);
            }
        }
    }
}

/// Equal payments are numbered in the order of their memos, so that each keeps its id if the file is reordered.
fn derive_ids(batch: &str, rows: &mut [PaymentRow]) -> Result<(), CliError> {
    let mut rows = Vec::from_iter(rows);
    let mut occurrences = HashMap::new();
    rows.sort_by(|a, b| a.memo.cmp(&b.memo));
    for row in rows {
        row.prepared.id.id = ids::derive(batch, &row.prepared.instruction, &mut occurrences)?;
        row.written_id = row.prepared.id.id.clone();
    }
    Ok(())
}

impl ColumnArgs {
    fn id(&self, row: &Row, findings: &mut InputDiagnostics) -> Result<Option<Name>, InputError> {
        let refuse = |text: &str, hint: &str| Err(InputError::at(row.line, text).with_hint(hint));
        match (field(row, &self.id_column, !self.exact_ids)?, &self.batch) {
            (None, Some(_)) => Ok(None),
            (Some(_), Some(_)) => refuse("has an id, which --batch would ignore", "omit --batch"),
            (None, None) => refuse(
                &format!("has no field {}, which keeps a payment from being made twice", quoted(&self.id_column)),
                "add unique ids, name their column with --id-column, or have them derived with --batch NAME",
            ),
            (Some(id), None) if looks_rounded(id.as_bytes()) => refuse(
                &format!("has the id {}, which a spreadsheet has probably rounded", quoted(&id)),
                "format the column as text, and export the original ids again",
            ),
            (Some(id), None) => {
                if ids::is_fragile(&id) {
                    let text = "has an id that a spreadsheet may shorten; keep the column formatted as text";
                    findings.warn_at(row.line, text);
                }
                name(row, &id).map(Some)
            }
        }
    }

    fn memo(&self, row: &Row) -> Result<Option<Vec<u8>>, InputError> {
        let column = self.memo_column.as_ref().map(|column| row.find(column));
        let memo = match column.transpose()?.flatten() {
            None => return Ok(None),
            Some(column) if row.is_json_null(column) => Vec::new(),
            Some(column) => row.key(column)?.0,
        };
        if memo.len() > MAX_MEMO_BYTES {
            let text = format!("has a memo of {} bytes, but the limit is {MAX_MEMO_BYTES}", memo.len());
            return Err(InputError::at(row.line, text).with_hint("shorten it"));
        }
        Ok(Some(memo))
    }

    fn payment(&self, row: &Row, trims: bool) -> Result<DraftPayment, InputError> {
        let asset_column = match &self.asset_column {
            Some(column) => column,
            None if row.find("asset")?.is_none() && row.find("currency")?.is_some() => "currency",
            None => "asset",
        };
        let required = |column, common, role| required(row, column, common, role, trims);
        let amount = required(&self.amount_column, None, "amount")?;
        let column = row.find(&self.amount_column)?;
        let next = row.names().skip_while(|name| Some(*name) != column).nth(1);
        if next == Some("") && !row.bytes("")?.is_empty() {
            let text = format!(
                "has the amount {}, followed by a value without a column, so a comma may have split it",
                quoted(&amount)
            );
            return Err(InputError::at(row.line, text).with_hint("put amounts in double quotes, or name that column"));
        }
        let to = required(&self.to_column, None, "to")?;
        let from = required(&self.from_column, self.from.as_deref(), "from")?;
        let asset = name(row, &required(asset_column, self.asset.as_deref(), "asset")?)?;
        Ok(DraftPayment::new(asset, Some(from), to, amount))
    }
}

/// The text of a field, or `None` if the row has no such field. A JSON number is returned as it is written. If `trims`
/// is set, white space around the text is removed in every format.
fn field(row: &Row, column: &str, trims: bool) -> Result<Option<String>, InputError> {
    let Some(spelled) = row.find(column)? else {
        return Ok(None);
    };
    let (bytes, _) = row.key(spelled)?;
    match str::from_utf8(&bytes).map(|text| text.trim_matches(|it| trims && is_padding(it))) {
        Ok(text) if !text.is_empty() => Ok(Some(text.to_owned())),
        _ => Err(InputError::at(row.line, format!("has no text in the field {}", quoted(spelled)))
            .with_hint(format!("fill it in, or pass --skip-lines {}", row.line))),
    }
}

/// A field that the row must have, unless the option `--ROLE` gives it as `common`. If both do, they must agree.
fn required(row: &Row, column: &str, common: Option<&str>, role: &str, trims: bool) -> Result<String, InputError> {
    match (field(row, column, trims)?, common) {
        (Some(text), Some(common)) if text != common => {
            let text =
                format!("has {} in the field {}, but --{role} is {}", quoted(&text), quoted(column), quoted(common));
            Err(InputError::at(row.line, text).with_hint(format!("omit --{role} to use the file's values")))
        }
        (Some(text), _) => Ok(text),
        (None, Some(common)) => Ok(common.to_owned()),
        (None, None) => {
            let option = match role {
                "from" | "asset" => format!(", or give one value for all rows with --{role}"),
                _ => String::new(),
            };
            Err(InputError::at(row.line, format!("has no field {}", quoted(column)))
                .with_hint(format!("name its column with --{role}-column{option}")))
        }
    }
}

fn name(row: &Row, text: &str) -> Result<Name, InputError> {
    read_name(text).map_err(|problem| InputError::at(row.line, format!("has {}, but {problem}", quoted(text))))
}
