//! Opens a session: finds out what the database has, and then creates, migrates or awaits the tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Access, Connection, Database, Result, Session, postgres, sqlite};
use crate::error::MirrorError;
use crate::row::number;
use crate::schema::{OTHER_NAMES, POSITIONS, SCHEMA_VERSION, STATUS_VIEW, Sql, version_1_tables, version_2_tables};
use crate::target::Location;

/// Which of the mirror's tables a database has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tables {
    None,
    Version1,
    /// All of them, but those of version 2 are stale, because a dump of version 1 was restored over the others.
    Reverted,
    Current,
}

pub(super) fn awaiting_restore() -> MirrorError {
    let text = "the mirror's tables were deleted or replaced, so it waits until they are completely restored; to create \
                new ones instead, restart it without --wait-for-tables";
    MirrorError::Unavailable(text.to_owned())
}

impl Database {
    fn connect(&self) -> Result<Session> {
        let warn = self.warn.clone().unwrap_or(Arc::new(drop));
        let has_had_tables = self.known.is_some();
        let connection: Box<dyn Connection> = match &self.target.0 {
            Location::Sqlite(path) => Box::new(sqlite::open(path, has_had_tables)?),
            Location::Postgres(server) => Box::new(postgres::Postgres::connect(server, has_had_tables, warn)?),
        };
        let sql = Sql::new(self.target.schema());
        Ok(Session { connection, sql })
    }

    pub(super) fn open(&mut self) -> Result<Session> {
        let session = self.connect()?;
        let found = session.transaction(Access::Read, |session| self.inspect(session));
        let found = match found {
            Ok(found) => found,
            Err(error) => return Err(self.diagnose(session, error)),
        };
        if let (Tables::Version1 | Tables::Reverted, Some(warn)) = (found, &self.warn) {
            warn(format!(
                "migrating the tables to schema version {SCHEMA_VERSION}; earlier releases cannot write them"
            ));
        }
        session.connection.prepare()?;
        let access = if found == Tables::Current { Access::Read } else { Access::Create };
        self.known = Some(session.transaction(access, |session| {
            session.upgrade(self.inspect(session)?).map_err(|error| {
                let advice = "nothing was changed; remove the cause, or make the mirror's user the owner of the tables";
                error.explained("cannot create or migrate the tables", advice)
            })?;
            session.connection.identity()?.ok_or_else(awaiting_restore)
        })?);
        Ok(session)
    }

    /// Fails if the mirror must keep out of the way of a restore.
    fn inspect(&self, session: &Session) -> Result<Tables> {
        let identity = session.connection.identity()?;
        if (identity.is_none() || identity != self.known) && session.connection.is_restoring()? {
            return Err(MirrorError::Unavailable("pg_restore is connected to it".to_owned()));
        }
        match (session.tables()?, identity) {
            (Tables::None, _) | (Tables::Current, None) if self.known.is_some() => Err(awaiting_restore()),
            (tables, _) => Ok(tables),
        }
    }

    /// Fails if the tables are not the ones that the mirror has had.
    pub(super) fn require_known(&mut self, session: &Session) -> Result<()> {
        if self.known.is_some() && session.connection.identity()? != self.known {
            self.known = Some(Vec::new());
            return Err(awaiting_restore());
        }
        Ok(())
    }

    /// Replaces a statement's error with its cause, if tables have been dropped or replaced.
    pub(super) fn diagnose(&mut self, failed: Session, error: MirrorError) -> MirrorError {
        let (MirrorError::Refused(_) | MirrorError::Damaged(_) | MirrorError::ForeignTable(_)) = error else {
            return error;
        };
        // The driver closes its connection after a refused `COPY`.
        drop(failed);
        let Ok(session) = self.connect() else { return error };
        let inspect = |session: &Session| self.require_known(session).and_then(|()| self.inspect(session));
        match session.transaction(Access::Read, inspect) {
            Ok(Tables::Version1) if self.known.is_some() => awaiting_restore(),
            Ok(_) | Err(MirrorError::Refused(_)) => error,
            // The error may outlast the restore, as a missing privilege does.
            Err(MirrorError::Unavailable(cause)) => MirrorError::Unavailable(format!("{cause} (found: {error})")),
            Err(cause) => cause,
        }
    }
}

impl Session {
    fn upgrade(&self, found: Tables) -> Result<()> {
        if let Tables::Version1 | Tables::Reverted = found {
            self.connection.act_as_owner()?;
        }
        if found == Tables::None {
            self.connection.execute(&self.sql.create_version_1())?;
        }
        if let Tables::None | Tables::Version1 = found {
            self.connection.execute(&self.sql.create_version_2())?;
        }
        if let Tables::Version1 | Tables::Reverted = found {
            self.fill_version_2()?;
        }
        self.connection.complete(&self.sql, found == Tables::Version1)
    }

    fn tables(&self) -> Result<Tables> {
        let rows = self.connection.relations()?;
        let relations = rows.iter().map(|row| (row.first(), row.fields().all(|field| field.is_some())));
        let relations = BTreeMap::from_iter(relations);
        let is_ours = |name: &str| relations.get(&Some(name.as_bytes())).copied();
        // This comes first, because a later version may have other tables.
        let version = (is_ours(POSITIONS.name) == Some(true)).then(|| self.version());
        let version = version.transpose()?.flatten();
        // Whether all of these tables exist, or else none. Anything between is an error.
        let exist = |tables: Vec<&str>, others: &[&str]| {
            let exists = version == Some(SCHEMA_VERSION) || tables.iter().any(|name| is_ours(name) == Some(true));
            let mut needed = tables.iter().chain(others.iter().filter(|_| !exists));
            if let Some(&name) = needed.find(|name| is_ours(name) == Some(false)) {
                return Err(MirrorError::ForeignTable(name.to_owned()));
            }
            match tables.iter().find(|name| is_ours(name).is_none()) {
                Some(name) if exists => Err(MirrorError::Damaged(format!("table `{name}` is missing"))),
                _ => Ok(exists),
            }
        };
        let has_first = exist(version_1_tables().map(|table| table.name).collect(), &OTHER_NAMES)?;
        let has_second = exist(version_2_tables().map(|table| table.name).collect(), &[STATUS_VIEW])?;
        Ok(match (has_first, has_second) {
            (false, _) => Tables::None,
            (true, false) => Tables::Version1,
            (true, true) if version.is_some_and(|version| version < SCHEMA_VERSION) => Tables::Reverted,
            (true, true) => Tables::Current,
        })
    }

    /// The schema version of the positions, if there is a position. Fails if it is newer than this program's.
    pub(super) fn version(&self) -> Result<Option<u64>> {
        let statement = format!("SELECT max(schema_version) FROM {}quipu_mirror", self.sql.prefix);
        match self.connection.select(&statement)?.first().and_then(|row| number(row.first()?)) {
            Some(version) if version > SCHEMA_VERSION => Err(MirrorError::NewerSchema(version)),
            version => Ok(version),
        }
    }
}
