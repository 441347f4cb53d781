//! `DTXN`: transactions that read, decide and write step by step.
//!
//! Writes wait on this node until the commit. A serializable transaction also remembers the versions that it has read,
//! and commits only if they are still the newest.

use super::commit::Verdict;
use super::hub::Link;
use super::router::{error, reply};
use super::transactions::{Buffer, Isolation, Stage};
use super::{DTXN_BYTES_MAX, Hub};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{Draft, Entry, WatchedKey};
use rayos_redis::refusal::Refusal;
use rayos_redis::resp::Protocol;
use rayos_redis::session::Failure;

const NOT_OPEN: Refusal = Refusal::Other("ERR no such open transaction; see dtxn log");
const TOO_MANY: Refusal = Refusal::Other("TRYAGAIN too many transactions are open; see dtxn list");
const TOO_LARGE: Refusal = Refusal::Other("ERR the transaction is too large and was aborted");
const CONFLICT: Refusal =
    Refusal::Other("CONFLICT a key that the transaction read has changed; begin again");
/// What a key takes in a buffer besides its bytes.
const KEY_BYTES: usize = 64;

const fn refusal_of(failure: Failure) -> Refusal {
    Refusal::Other(failure.text())
}

/// A transaction's number, and who asks for it.
type Handle = (u64, Option<ClientId>);

impl Hub {
    /// A pending transaction, which grows by `bytes`.
    fn pending(
        &mut self,
        handle: Handle,
        bytes: usize,
    ) -> Result<(Isolation, &mut Buffer), Refusal> {
        if bytes > 0 && self.pending(handle, 0)?.1.bytes + bytes > DTXN_BYTES_MAX {
            self.end(handle.0, Stage::Aborted, "too large");
            return Err(TOO_LARGE);
        }
        let open = self.transactions.open.get_mut(&handle.0);
        let open = open
            .filter(|it| it.summary.stage == Stage::Pending)
            .ok_or(NOT_OPEN)?;
        // An operator may use, and so abort, anybody's.
        let buffer = open
            .buffer
            .as_mut()
            .filter(|it| handle.1.is_none() || it.client == handle.1)
            .ok_or(NOT_OPEN)?;
        (buffer.used, buffer.bytes) = (self.now, buffer.bytes + bytes);
        Ok((open.summary.isolation, buffer))
    }

    /// The uncommitted write of a key that a transaction sees.
    fn written(
        &self,
        (number, isolation): (u64, Isolation),
        database: u8,
        key: &[u8],
    ) -> Option<&Option<Vec<u8>>> {
        let open = &self.transactions.open;
        let others = open
            .values()
            .rev()
            .take_while(|_| isolation == Isolation::ReadUncommitted);
        let buffers = open
            .get(&number)
            .into_iter()
            .chain(others)
            .filter_map(|it| it.buffer.as_ref());
        buffers
            .filter(|it| it.database == database)
            .find_map(|it| it.writes.get(key))
    }
}

impl Link {
    pub async fn interact(
        &self,
        client: Option<ClientId>,
        entry: &Entry<'_>,
        words: Arguments<'_>,
    ) -> Vec<u8> {
        let number = str::from_utf8(words.at(2))
            .ok()
            .and_then(|it| it.parse().ok());
        let (handle, key) = ((number.unwrap_or(0), client), words.at(3));
        let ok = |()| reply(entry.protocol, |reply| reply.ok());
        let result = match (&*words.at(1).to_ascii_lowercase(), words.len()) {
            (b"begin", 2) => self.open(client, entry, b"serializable"),
            (b"begin", 3) => self.open(client, entry, words.at(2)),
            (b"get", 4) => self.get(handle, entry.protocol, key).await,
            (b"put", 5) => self.put(handle, key, Some(words.at(4))).map(ok),
            (b"del", 4) => self.put(handle, key, None).map(ok),
            (b"commit", 3) => self.close(handle).await.map(ok),
            (b"abort", 3) => {
                let found = self.hub().pending(handle, 0).map(drop);
                found
                    .map(|()| self.hub().end(handle.0, Stage::Aborted, "on request"))
                    .map(ok)
            }
            _ => Err(Refusal::Syntax),
        };
        result.unwrap_or_else(|refusal| error(&refusal))
    }

    fn open(
        &self,
        client: Option<ClientId>,
        entry: &Entry<'_>,
        level: &[u8],
    ) -> Result<Vec<u8>, Refusal> {
        let isolation = Isolation::ALL
            .into_iter()
            .find(|it| level.eq_ignore_ascii_case(it.name().as_bytes()));
        let buffer = Buffer {
            client,
            database: entry.database,
            used: self.now(),
            bytes: 0,
            reads: BTreeMap::new(),
            writes: BTreeMap::new(),
        };
        let number = self
            .hub()
            .begin(isolation.ok_or(Refusal::Syntax)?, Some(buffer))
            .ok_or(TOO_MANY)?;
        Ok(reply(entry.protocol, |reply| reply.integer(number as i64)))
    }

    async fn get(
        &self,
        handle: Handle,
        protocol: Protocol,
        key: &[u8],
    ) -> Result<Vec<u8>, Refusal> {
        let (isolation, database) = self
            .hub()
            .pending(handle, 0)
            .map(|it| (it.0, it.1.database))?;
        if let Some(value) = self.view().written((handle.0, isolation), database, key) {
            return Ok(reply(protocol, |reply| {
                reply.bulk_or_null(value.as_deref())
            }));
        }
        let read = self.inspect(
            (protocol, database),
            [b"get", key],
            isolation == Isolation::ReadUncommitted,
        );
        let (value, version) = read.await.map_err(refusal_of)?;
        if isolation == Isolation::Serializable {
            let mut hub = self.hub();
            let (_, buffer) = hub.pending(handle, KEY_BYTES + key.len())?;
            if *buffer.reads.entry(key.into()).or_insert(version) != version {
                hub.end(handle.0, Stage::Aborted, "a key that it read has changed");
                return Err(CONFLICT);
            }
        }
        Ok(value)
    }

    fn put(&self, handle: Handle, key: &[u8], value: Option<&[u8]>) -> Result<(), Refusal> {
        let bytes = KEY_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        self.hub()
            .pending(handle, bytes)?
            .1
            .writes
            .insert(key.into(), value.map(Vec::from));
        Ok(())
    }

    async fn close(&self, handle: Handle) -> Result<(), Refusal> {
        let draft = self.hub().pending(handle, 0)?.1.draft();
        let entry = Entry::parse(draft.bytes()).map_err(|_| Refusal::Syntax)?;
        match self
            .commit(handle.0, &entry, draft.len())
            .await
            .map_err(refusal_of)?
        {
            Verdict::Committed(_) => Ok(()),
            Verdict::Conflict => Err(CONFLICT),
            Verdict::Refused(refusal) => Err(refusal),
        }
    }
}

impl Buffer {
    /// The same as `WATCH` and `MULTI` would make.
    fn draft(&self) -> Draft {
        let database = self.database;
        let watched = self.reads.iter().map(|(key, &version)| WatchedKey {
            key: key[..].into(),
            database,
            version,
        });
        let mut draft = Draft::transaction(Protocol::Resp2, database, &watched.collect::<Vec<_>>());
        for (key, value) in &self.writes {
            match value {
                Some(value) => draft.push_words(&[b"set", key, value]),
                None => draft.push_words(&[b"del", key]),
            }
        }
        draft
    }
}
