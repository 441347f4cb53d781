//! Interactive transactions: the `DTXN` command.
//!
//! Writes are buffered on this node until the commit. A serializable transaction also records the versions that it has
//! read, and commits only if they are still current.

use super::commit::CommitVerdict;
use super::hub::HubHandle;
use super::router::{error, reply};
use super::transactions::{Isolation, TransactionBuffer, TransactionStage};
use super::{DTXN_BYTES_MAX, ShardHub};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{EntryBuilder, StoreEntry, WatchedKey};
use rayos_redis::error::RedisError;
use rayos_redis::resp::RespVersion;
use rayos_redis::session::Failure;

const NOT_OPEN: RedisError = RedisError::Other("ERR no such open transaction; see dtxn log");
const TOO_MANY: RedisError =
    RedisError::Other("TRYAGAIN too many transactions are open; see dtxn list");
const TOO_LARGE: RedisError = RedisError::Other("ERR the transaction is too large and was aborted");
const CONFLICT: RedisError =
    RedisError::Other("CONFLICT a key that the transaction read has changed; begin again");
/// Per-key overhead in a transaction's buffer.
const KEY_OVERHEAD_BYTES: usize = 64;

const fn to_redis_error(failure: Failure) -> RedisError {
    RedisError::Other(failure.text())
}

/// A transaction's number, and the calling client (`None` for the shell).
type Handle = (u64, Option<ClientId>);

impl ShardHub {
    /// Looks up a pending transaction and charges `bytes` to it.
    fn pending(
        &mut self,
        handle: Handle,
        bytes: usize,
    ) -> Result<(Isolation, &mut TransactionBuffer), RedisError> {
        if bytes > 0 && self.pending(handle, 0)?.1.bytes + bytes > DTXN_BYTES_MAX {
            self.end(handle.0, TransactionStage::Aborted, "too large");
            return Err(TOO_LARGE);
        }
        let open = self.transactions.open.get_mut(&handle.0);
        let open = open
            .filter(|it| it.summary.stage == TransactionStage::Pending)
            .ok_or(NOT_OPEN)?;
        // An operator may use, and so abort, any client's transaction.
        let buffer = open
            .buffer
            .as_mut()
            .filter(|it| handle.1.is_none() || it.client == handle.1)
            .ok_or(NOT_OPEN)?;
        (buffer.last_used, buffer.bytes) = (self.now, buffer.bytes + bytes);
        Ok((open.summary.isolation, buffer))
    }

    /// The uncommitted write of a key that a transaction sees.
    fn buffered_write(
        &self,
        number: u64,
        isolation: Isolation,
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

impl HubHandle {
    pub async fn serve_dtxn(
        &self,
        client: Option<ClientId>,
        entry: &StoreEntry<'_>,
        args: Arguments<'_>,
    ) -> Vec<u8> {
        let number = str::from_utf8(args.at(2))
            .ok()
            .and_then(|it| it.parse().ok());
        let (handle, key) = ((number.unwrap_or(0), client), args.at(3));
        let ok = |()| reply(entry.protocol, |reply| reply.ok());
        let result = match (&*args.at(1).to_ascii_lowercase(), args.len()) {
            (b"begin", 2) => self.open(client, entry, b"serializable"),
            (b"begin", 3) => self.open(client, entry, args.at(2)),
            (b"get", 4) => self.get(handle, entry.protocol, key).await,
            (b"put", 5) => self.put(handle, key, Some(args.at(4))).map(ok),
            (b"del", 4) => self.put(handle, key, None).map(ok),
            (b"commit", 3) => self.close(handle).await.map(ok),
            (b"abort", 3) => {
                let found = self.hub().pending(handle, 0).map(drop);
                found
                    .map(|()| {
                        self.hub()
                            .end(handle.0, TransactionStage::Aborted, "on request")
                    })
                    .map(ok)
            }
            _ => Err(RedisError::Syntax),
        };
        result.unwrap_or_else(|reason| error(&reason))
    }

    fn open(
        &self,
        client: Option<ClientId>,
        entry: &StoreEntry<'_>,
        level: &[u8],
    ) -> Result<Vec<u8>, RedisError> {
        let isolation = Isolation::ALL
            .into_iter()
            .find(|it| level.eq_ignore_ascii_case(it.name().as_bytes()));
        let buffer = TransactionBuffer {
            client,
            database: entry.database,
            last_used: self.now(),
            bytes: 0,
            reads: BTreeMap::new(),
            writes: BTreeMap::new(),
        };
        let number = self
            .hub()
            .begin(isolation.ok_or(RedisError::Syntax)?, Some(buffer))
            .ok_or(TOO_MANY)?;
        Ok(reply(entry.protocol, |reply| reply.integer(number as i64)))
    }

    async fn get(
        &self,
        handle: Handle,
        protocol: RespVersion,
        key: &[u8],
    ) -> Result<Vec<u8>, RedisError> {
        let (isolation, database) = self
            .hub()
            .pending(handle, 0)
            .map(|it| (it.0, it.1.database))?;
        if let Some(value) = self
            .view()
            .buffered_write(handle.0, isolation, database, key)
        {
            return Ok(reply(protocol, |reply| {
                reply.bulk_or_null(value.as_deref())
            }));
        }
        let read = self.inspect(
            protocol,
            database,
            [b"get", key],
            isolation == Isolation::ReadUncommitted,
        );
        let (value, version) = read.await.map_err(to_redis_error)?;
        if isolation == Isolation::Serializable {
            let mut hub = self.hub();
            let (_, buffer) = hub.pending(handle, KEY_OVERHEAD_BYTES + key.len())?;
            if *buffer.reads.entry(key.into()).or_insert(version) != version {
                hub.end(
                    handle.0,
                    TransactionStage::Aborted,
                    "a key that it read has changed",
                );
                return Err(CONFLICT);
            }
        }
        Ok(value)
    }

    fn put(&self, handle: Handle, key: &[u8], value: Option<&[u8]>) -> Result<(), RedisError> {
        let bytes = KEY_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        self.hub()
            .pending(handle, bytes)?
            .1
            .writes
            .insert(key.into(), value.map(Vec::from));
        Ok(())
    }

    async fn close(&self, handle: Handle) -> Result<(), RedisError> {
        let builder = self.hub().pending(handle, 0)?.1.to_entry();
        let entry = StoreEntry::parse(builder.bytes()).map_err(|_| RedisError::Syntax)?;
        match self
            .commit(handle.0, &entry, builder.len())
            .await
            .map_err(to_redis_error)?
        {
            CommitVerdict::Committed(_) => Ok(()),
            CommitVerdict::Conflict => Err(CONFLICT),
            CommitVerdict::Refused(reason) => Err(reason),
        }
    }
}

impl TransactionBuffer {
    /// Builds the entry that `WATCH` and `MULTI` would produce.
    fn to_entry(&self) -> EntryBuilder {
        let database = self.database;
        let watched = self.reads.iter().map(|(key, &version)| WatchedKey {
            key: key[..].into(),
            database,
            version,
        });
        let mut builder =
            EntryBuilder::transaction(RespVersion::Resp2, database, &watched.collect::<Vec<_>>());
        for (key, value) in &self.writes {
            match value {
                Some(value) => builder.push_args(&[b"set", key, value]),
                None => builder.push_args(&[b"del", key]),
            }
        }
        builder
    }
}
