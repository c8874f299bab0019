//! The tables and their columns. `docs/analytics.md` says what each column means.
//!
//! All integers are signed, because Spark reads an unsigned 64-bit column as a decimal.

/// One of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Table {
    /// Every block.
    Blocks,
    /// Every transaction, applied or not.
    Transactions,
    /// Every operation, applied or not.
    Operations,
    /// Every version of a key that an operation wrote.
    Writes,
    /// All members at each membership block.
    Members,
    /// Every definition of an asset.
    Assets,
    /// Every opening of an account.
    Accounts,
    /// The debit and the credit of every payment.
    Postings,
    /// Every opening and closing of a hold.
    Holds,
}

/// The columns that the files of a directory have. Engines need them to be the same in all files of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Format 1.
    Basic,
    /// Format 2, which appends the columns for queries over several ledgers.
    Linked,
}

const BLOCKS: &str = "
    required int64 height;
    required int64 time (TIMESTAMP(MILLIS, true));
    required binary hash (STRING);
    required binary previous (STRING);
    required binary kind (STRING);
    required int64 term;
    required int64 proposer;
    required int64 membership;
    required int64 transactions;
    required int64 failed;
    required int64 bytes;";

const TRANSACTIONS: &str = "
    required int64 height;
    required int64 position;
    required int64 time (TIMESTAMP(MILLIS, true));
    required binary id (STRING);
    required binary sender (STRING);
    optional binary member (STRING);
    optional binary organisation (STRING);
    required binary outcome (STRING);
    optional int64 failed_operation;
    required int64 operations;
    required int64 bytes;
    required int64 expires_at (TIMESTAMP(MILLIS, true));
    required binary memo;
    optional binary memo_text (STRING);";

const MEMBERS: &str = "
    required int64 height;
    required int64 time (TIMESTAMP(MILLIS, true));
    required binary member (STRING);
    required binary organisation (STRING);
    required binary key (STRING);
    required group roles (LIST) { repeated group list { required binary element (STRING); } }";

/// The first columns of each table whose rows come from operations.
const ORIGIN: &str = "
    required int64 height;
    required int64 position;
    required int64 operation;
    required int64 time (TIMESTAMP(MILLIS, true));
    required binary transaction_id (STRING);
    optional binary member (STRING);
    optional binary organisation (STRING);
    required binary namespace (STRING);";

const OPERATIONS: &str = "
    required boolean applied;
    required binary kind (STRING);
    required binary key;
    optional binary key_text (STRING);
    optional binary value;
    optional binary condition (STRING);
    optional binary required_version (STRING);";

const WRITES: &str = "
    required binary key;
    optional binary key_text (STRING);
    optional binary value;
    optional binary value_text (STRING);
    required boolean deleted;";

/// The columns after [`ORIGIN`] of each table whose rows come from instructions.
const ACCOUNT: &str = "
    required binary asset (STRING);
    required binary account (STRING);
    required binary account_id (STRING);";

const ASSETS: &str = "
    required int64 decimals;
    optional fixed_len_byte_array(16) cap (DECIMAL(38, 0));";

const POSTINGS: &str = "
    required binary counterparty (STRING);
    required binary kind (STRING);
    required binary instruction_id (STRING);
    required fixed_len_byte_array(16) amount (DECIMAL(38, 0));";

const HOLDS: &str = "
    required binary counterparty (STRING);
    required binary kind (STRING);
    required binary hold_id (STRING);
    optional fixed_len_byte_array(16) amount (DECIMAL(38, 0));
    optional int64 deadline (TIMESTAMP(MILLIS, true));";

/// The columns that [`Format::Linked`] appends.
const STEP: &str = "
    optional binary step (STRING);
    optional binary decision (STRING);";
const PLAIN_KEY: &str = "
    required binary plain_key;
    optional binary plain_key_text (STRING);
    optional int64 bucket;
    required boolean moved;";
const INTENT: &str = "optional binary intent (STRING);";
const LEDGER: &str = "required binary ledger (STRING);";

impl Table {
    /// Every table.
    pub const ALL: &[Self] = &[
        Self::Blocks,
        Self::Transactions,
        Self::Operations,
        Self::Writes,
        Self::Members,
        Self::Assets,
        Self::Accounts,
        Self::Postings,
        Self::Holds,
    ];

    /// The name of the table and of its directory.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Blocks => "blocks",
            Self::Transactions => "transactions",
            Self::Operations => "operations",
            Self::Writes => "writes",
            Self::Members => "members",
            Self::Assets => "assets",
            Self::Accounts => "accounts",
            Self::Postings => "postings",
            Self::Holds => "holds",
        }
    }

    /// The columns in Parquet's schema language.
    pub(super) fn schema(self, format: Format) -> String {
        let columns: &[&str] = match self {
            Self::Blocks => &[BLOCKS],
            Self::Transactions => &[TRANSACTIONS],
            Self::Operations => &[ORIGIN, OPERATIONS],
            Self::Writes => &[ORIGIN, WRITES],
            Self::Members => &[MEMBERS],
            Self::Assets => &[ORIGIN, ACCOUNT, ASSETS],
            Self::Accounts => &[ORIGIN, ACCOUNT],
            Self::Postings => &[ORIGIN, ACCOUNT, POSTINGS],
            Self::Holds => &[ORIGIN, ACCOUNT, HOLDS],
        };
        let appended: &[&str] = match self {
            _ if format == Format::Basic => &[],
            Self::Blocks | Self::Members => &[LEDGER],
            Self::Transactions => &[STEP, INTENT, LEDGER],
            Self::Operations | Self::Writes => &[PLAIN_KEY, INTENT, LEDGER],
            Self::Assets | Self::Accounts | Self::Postings | Self::Holds => &[INTENT, LEDGER],
        };
        format!(
            "message {} {{ {} {} }}",
            self.name(),
            columns.concat(),
            appended.concat()
        )
    }
}
