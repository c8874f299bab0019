//! Reads and checks a file of payments. Fields stay text until the asset's definition turns an amount into an integer.

use std::collections::{BTreeMap, HashMap};

use clap::{Args, ValueEnum};
use quipu_ledger::asset::Payment;
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;

use crate::commands::data::asset::context::AssetContext;
use crate::commands::data::asset::draft::{Draft, DraftAction, DraftPayment, Prepared, read_name};
use crate::commands::data::tx::import::survey::looks_rounded;
use crate::error::CliError;
use crate::records::{InputDiagnostics, InputError, RecordFileArgs, RecordInput, Row, Rows, quoted};

/// All rows are kept in memory.
const MAX_ROWS: usize = 1_000_000;
/// A derived id is the batch's name, a dash and this many hex digits.
const DERIVED_DIGITS: usize = 23;
const MAX_BATCH_BYTES: usize = 40;
/// A spreadsheet keeps this many digits of a number.
const SPREADSHEET_DIGITS: usize = 15;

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
    /// The decimal mark of the amounts (default: a point; amounts that suggest otherwise are refused). Thousands
    /// separators are never accepted.
    #[arg(long, value_enum, value_name = "MARK")]
    decimal_mark: Option<DecimalMark>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum DecimalMark {
    /// As in 12.50.
    Point,
    /// As in 12,50.
    Comma,
}

fn read_batch(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > MAX_BATCH_BYTES {
        return Err(format!("the name of a batch has 1 to {MAX_BATCH_BYTES} bytes"));
    }
    Ok(text.to_owned())
}

/// The rows of a file, before the network has been asked about them.
pub(super) struct PaymentFile {
    input: RecordInput,
    batch: Option<String>,
    rows: Vec<(u64, Option<Name>, DraftPayment)>,
    findings: InputDiagnostics,
}

/// A payment that is ready to be signed.
pub(super) struct PaymentRow {
    pub(super) line: u64,
    pub(super) payment: Payment,
    pub(super) prepared: Prepared,
}

impl PaymentFile {
    pub(super) fn read(input: &RecordInput, options: &RecordFileArgs, columns: &ColumnArgs) -> Result<Self, CliError> {
        let mut records = Rows::open(input, options, &columns.amount_column)?;
        let has_semicolons = records.detected().contains(&("delimiter", ";".into()));
        let mut rows = Vec::new();
        while let Some(row) = records.next().transpose()? {
            if rows.len() >= MAX_ROWS {
                let problem = InputError::whole(format!("has more than {MAX_ROWS} rows")).with_hint("split the file");
                return Err(input.to_cli_error(problem));
            }
            let read = columns.payment(&row, has_semicolons).and_then(|payment| {
                let id = columns.id(&row, records.findings())?;
                Ok((row.line, id, payment))
            });
            rows.push(read.map_err(|problem| input.to_cli_error(problem))?);
        }
        if rows.is_empty() {
            return Err(input.to_cli_error(InputError::whole("holds no records")));
        }
        input.check_unchanged()?;
        Ok(Self {
            input: input.clone(),
            batch: columns.batch.clone(),
            rows,
            findings: records.findings().clone(),
        })
    }

    /// Turns every row into an instruction. A row that repeats an earlier one, with its id, is left out.
    pub(super) async fn prepare(
        mut self,
        context: &mut AssetContext<'_>,
        namespace: &Namespace,
    ) -> Result<(Vec<PaymentRow>, InputDiagnostics), CliError> {
        let (mut rows, mut index_of_id) = (Vec::<PaymentRow>::new(), BTreeMap::new());
        let mut occurrences = HashMap::new();
        for (line, id, payment) in self.rows {
            let (namespace, action) = (namespace.clone(), DraftAction::Transfer(payment));
            let draft = Draft { namespace, id, action };
            let mut prepared = draft.prepare(context, &[]).await.map_err(|failure| CliError {
                message: format!("{}: line {line}: {}", self.input.name().display(), failure.message),
                hint: format!("nothing was sent; {}", failure.hint)
                    .trim_end_matches("; ")
                    .to_owned(),
                ..failure
            })?;
            if let Some(batch) = &self.batch {
                prepared.id.id = derive_id(batch, &prepared, &mut occurrences)?;
            }
            let index = *index_of_id.entry(prepared.id.id.clone()).or_insert(rows.len());
            match (rows.get(index), prepared.payment().cloned()) {
                (None, payment) => rows.extend(payment.map(|payment| PaymentRow {
                    line,
                    payment,
                    prepared,
                })),
                (Some(first), _) if first.prepared.instruction == prepared.instruction => {
                    self.findings
                        .warn_at(line, "repeats an earlier row with its id, and is paid only once");
                }
                (Some(first), _) => {
                    let text = format!(
                        "has the id {} of line {}, but another payment",
                        prepared.id.id, first.line
                    );
                    let problem = InputError::at(line, text).with_hint("give each payment an id of its own");
                    return Err(self.input.to_cli_error(problem));
                }
            }
        }
        Ok((rows, self.findings))
    }
}

/// An id that depends on the batch, the payment, and how many equal payments precede it, but not on the order or the
/// spelling of the rows. It must never change, or repeating an import with a newer program would pay again.
fn derive_id(batch: &str, prepared: &Prepared, occurrences: &mut HashMap<Vec<u8>, u64>) -> Result<Name, CliError> {
    let content = codec::encode(&prepared.instruction);
    let count = occurrences.entry(content.clone()).or_default();
    *count = count.saturating_add(1);
    let hash = quipu_client::file_hash([&content, count.to_be_bytes().as_slice()].concat().as_slice())?;
    let digits = hash.trim_start_matches("sha256:");
    Ok(Name::new(format!("{batch}-{digits:.DERIVED_DIGITS$}"))?)
}

impl ColumnArgs {
    fn id(&self, row: &Row, findings: &mut InputDiagnostics) -> Result<Option<Name>, InputError> {
        let refuse = |text: &str, hint: &str| Err(InputError::at(row.line, text).with_hint(hint));
        match (field(row, &self.id_column)?, &self.batch) {
            (None, Some(_)) => Ok(None),
            (Some(_), Some(_)) => refuse("has an id, which --batch would ignore", "omit --batch"),
            (None, None) => refuse(
                &format!(
                    "has no field {}, which keeps a payment from being made twice",
                    quoted(&self.id_column)
                ),
                "add unique ids, name their column with --id-column, or have them derived with --batch NAME",
            ),
            (Some(id), None) if looks_rounded(id.as_bytes()) => refuse(
                &format!("has the id {}, which a spreadsheet has probably rounded", quoted(&id)),
                "format the column as text, and export the original ids again",
            ),
            (Some(id), None) => {
                let is_fragile = id.len() > SPREADSHEET_DIGITS || (id.len() > 1 && id.starts_with('0'));
                if is_fragile && id.bytes().all(|byte| byte.is_ascii_digit()) {
                    let text = "has an id that a spreadsheet may shorten; a copy with changed ids would pay again";
                    findings.warn_at(row.line, text);
                }
                name(row, &id).map(Some)
            }
        }
    }

    fn payment(&self, row: &Row, has_semicolons: bool) -> Result<DraftPayment, InputError> {
        let asset_column = match &self.asset_column {
            Some(column) => column,
            None if row.find("asset")?.is_none() && row.find("currency")?.is_some() => "currency",
            None => "asset",
        };
        let amount = required(row, &self.amount_column, None, "amount")?;
        Ok(DraftPayment {
            to: required(row, &self.to_column, None, "to")?,
            from: Some(required(row, &self.from_column, self.from.as_deref(), "from")?),
            asset: name(row, &required(row, asset_column, self.asset.as_deref(), "asset")?)?,
            amount: self.with_decimal_point(row, amount, has_semicolons)?,
        })
    }

    fn with_decimal_point(&self, row: &Row, amount: String, has_semicolons: bool) -> Result<String, InputError> {
        let refuse = |problem: &str, hint: &str| {
            Err(InputError::at(row.line, format!("has the amount {}, {problem}", quoted(&amount))).with_hint(hint))
        };
        let column = row.find(&self.amount_column)?;
        let next = row.names().skip_while(|name| Some(*name) != column).nth(1);
        if next == Some("") && !row.bytes("")?.is_empty() {
            let hint = "write amounts without a comma, or name that column";
            return refuse(
                "followed by a value without a column, so a comma may have split it",
                hint,
            );
        }
        let may_be_grouped = (amount.split_once('.'))
            .is_some_and(|(whole, rest)| (1..=3).contains(&whole.len()) && whole != "0" && rest.len() == 3);
        match self.decimal_mark {
            Some(DecimalMark::Comma) if amount.contains('.') => {
                refuse("but the decimal mark is a comma", "remove thousands separators")
            }
            Some(DecimalMark::Comma) => Ok(amount.replacen(',', ".", 1)),
            None if amount.contains(',') => refuse(
                "whose comma is ambiguous",
                "if it is the decimal mark, pass --decimal-mark comma; remove thousands separators",
            ),
            None if has_semicolons && may_be_grouped => refuse(
                "whose point may separate thousands in a file with semicolons",
                "if it is the decimal mark, pass --decimal-mark point; remove thousands separators",
            ),
            _ => Ok(amount),
        }
    }
}

/// The text of a field, or `None` if the row has no such field. A JSON number is returned as it is written.
fn field(row: &Row, column: &str) -> Result<Option<String>, InputError> {
    let Some(spelled) = row.find(column)? else {
        return Ok(None);
    };
    match String::from_utf8(row.key(spelled)?.0) {
        Ok(text) if !text.is_empty() => Ok(Some(text)),
        _ => Err(
            InputError::at(row.line, format!("has no text in the field {}", quoted(spelled)))
                .with_hint(format!("fill it in, or pass --skip-lines {}", row.line)),
        ),
    }
}

/// A field that the row must have, unless the option `--ROLE` gives it as `common`. If both do, they must agree.
fn required(row: &Row, column: &str, common: Option<&str>, role: &str) -> Result<String, InputError> {
    match (field(row, column)?, common) {
        (Some(text), Some(common)) if text != common => {
            let text = format!(
                "has {} in the field {}, but --{role} is {}",
                quoted(&text),
                quoted(column),
                quoted(common)
            );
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
