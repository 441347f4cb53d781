//! `wasi:keyvalue`: each of the container's key prefixes is a bucket.
//!
//! The functions are bound by hand, because the two drafts that programs use differ only in a few types.

use super::budget::Reservation;
use super::host::Host;
use super::store_client::{INVALID_REPLY, Request, StoreError, StoreResult, Value};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::str::FromStr;
use wasmtime::Result;
use wasmtime::component::{
    ComponentNamedList, ComponentType, Lift, Linker, LinkerInstance, Lower, Resource, ResourceType,
};

/// Unlike `WATCH`, a script occupies no connection while the program holds a `cas`.
const SWAP_SCRIPT: &str = "if redis.call('get', KEYS[1]) ~= (ARGV[2] or false) then return 0 end \
    redis.call('set', KEYS[1], ARGV[1]) return 1";

struct KeyPrefix(String);
type Bucket = Resource<KeyPrefix>;

struct Cas {
    /// Includes the prefix.
    key: String,
    current: Value,
    _memory: Option<Reservation>,
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum CasError {
    #[component(name = "store-error")]
    Store(StoreError),
    #[component(name = "cas-failed")]
    Conflict(Resource<Cas>),
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct KeyPage<Cursor> {
    keys: Vec<String>,
    cursor: Option<Cursor>,
}

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    for (version, is_draft2) in [("0.2.0-draft", false), ("0.2.0-draft2", true)] {
        let store = &mut linker.instance(&format!("wasi:keyvalue/store@{version}"))?;
        bind_resource::<KeyPrefix>(store, "bucket")?;
        bind(store, "open", open)?;
        bind(store, "[method]bucket.get", get)?;
        bind(store, "[method]bucket.set", |host, (bucket, key, value)| {
            set_many(host, (bucket, [(key, value)].into()))
        })?;
        bind(store, "[method]bucket.delete", |host, (bucket, key)| {
            delete_many(host, (bucket, [key].into()))
        })?;
        bind(store, "[method]bucket.exists", exists)?;
        if is_draft2 {
            bind(store, "[method]bucket.list-keys", list_keys::<String>)?;
        } else {
            bind(store, "[method]bucket.list-keys", list_keys::<u64>)?;
        }

        let batch = &mut linker.instance(&format!("wasi:keyvalue/batch@{version}"))?;
        bind(batch, "set-many", set_many)?;
        bind(batch, "delete-many", delete_many)?;
        if is_draft2 {
            bind(batch, "get-many", get_many)?
        } else {
            bind(batch, "get-many", |host, arguments| {
                let pairs = get_many(host, arguments)?.into_iter();
                StoreResult::Ok(Vec::from_iter(pairs.map(|it| Some(it.0).zip(it.1))))
            })?
        }
    }

    let atomics = &mut linker.instance("wasi:keyvalue/atomics@0.2.0-draft")?;
    bind(atomics, "increment", increment::<u64>)?;

    let atomics = &mut linker.instance("wasi:keyvalue/atomics@0.2.0-draft2")?;
    bind(atomics, "increment", increment::<i64>)?;
    bind_resource::<Cas>(atomics, "cas")?;
    bind(atomics, "[static]cas.new", new_cas)?;
    bind(atomics, "[method]cas.current", current)?;
    bind(atomics, "swap", |host, (cas, value)| {
        let conflict = swap(host, cas, value).map_err(CasError::Store)?;
        conflict.map(CasError::Conflict).map_or(Ok(()), Err)
    })
}

fn bind<P: ComponentNamedList + Lift + 'static, R: Lower + 'static>(
    interface: &mut LinkerInstance<Host>,
    name: &str,
    function: fn(&mut Host, P) -> R,
) -> Result<()> {
    interface.func_wrap(name, move |mut store, arguments| {
        let result = function(store.data_mut(), arguments);
        // An instance that was stopped meanwhile has to trap, rather than get an error.
        store.data_mut().with(|_, _| (result,))
    })
}

fn bind_resource<T: 'static>(interface: &mut LinkerInstance<Host>, name: &str) -> Result<()> {
    interface.resource(name, ResourceType::host::<T>(), |mut store, index| {
        store.data_mut().delete(Resource::<T>::new_own(index))
    })
}

fn parse<T: FromStr>(value: Option<Value>) -> StoreResult<T> {
    let text = value.and_then(|it| String::from_utf8(it?).ok());
    Ok(text.and_then(|it| it.parse().ok()).ok_or(INVALID_REPLY)?)
}

fn open(host: &mut Host, (name,): (String,)) -> StoreResult<Bucket> {
    let access = host.store_access()?;
    let find = |name: &str| access.key_prefixes.iter().find(|it| *it == name);
    let prefix = match name.as_str() {
        "" | "default" => access.key_prefixes.first(),
        _ => find(&name).or_else(|| find(&(name + ":"))),
    };
    let prefix = prefix.ok_or(StoreError::AccessDenied)?;
    Ok(host.table.push(KeyPrefix(prefix.clone()))?)
}

fn query_keys(
    host: &mut Host,
    command: &str,
    bucket: &Bucket,
    keys: &[String],
) -> StoreResult<Vec<Value>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let prefix = &host.table.get(bucket)?.0;
    let add = |request: Request, key| request.key(prefix, key);
    host.query(keys.iter().fold(Request::new(command), add))
}

fn get(host: &mut Host, (bucket, key): (Bucket, String)) -> StoreResult<Value> {
    Ok(query_keys(host, "GET", &bucket, &[key])?.pop().flatten())
}

fn exists(host: &mut Host, (bucket, key): (Bucket, String)) -> StoreResult<bool> {
    Ok(parse::<u8>(query_keys(host, "EXISTS", &bucket, &[key])?.pop())? == 1)
}

fn get_many(
    host: &mut Host,
    (bucket, keys): (Bucket, Vec<String>),
) -> StoreResult<Vec<(String, Value)>> {
    let values = query_keys(host, "MGET", &bucket, &keys)?;
    Ok(keys.into_iter().zip(values).collect())
}

fn delete_many(host: &mut Host, (bucket, keys): (Bucket, Vec<String>)) -> StoreResult<()> {
    query_keys(host, "DEL", &bucket, &keys).map(drop)
}

fn set_many(host: &mut Host, (bucket, pairs): (Bucket, Vec<(String, Vec<u8>)>)) -> StoreResult<()> {
    if pairs.is_empty() {
        return Ok(());
    }
    let prefix = &host.table.get(&bucket)?.0;
    let add = |request: Request, (key, value)| request.key(prefix, key).argument(value);
    let request = pairs.into_iter().fold(Request::new("MSET"), add);
    host.query(request).map(drop)
}

fn list_keys<Cursor: FromStr + ToString>(
    host: &mut Host,
    (bucket, mut cursor): (Bucket, Option<Cursor>),
) -> StoreResult<KeyPage<Cursor>> {
    let prefix = host.table.get(&bucket)?.0.clone();
    let pattern = prefix.replace(['[', '\\'], "?") + "*";
    // Programs take an empty page for the end, but it only means that the keys were those of others.
    loop {
        let start = cursor.map_or("0".into(), |it| it.to_string());
        let arguments = ["SCAN", &start, "MATCH", &pattern, "COUNT", "1000"].into_iter();
        let request = arguments.fold(Request::default(), Request::argument);
        let mut values = host.query(request)?.into_iter();
        cursor = Some(parse::<Cursor>(values.next())?).filter(|it| it.to_string() != "0");
        let name = |key: Value| Some(str::from_utf8(&key?).ok()?.strip_prefix(&prefix)?.into());
        let keys: Vec<String> = values.filter_map(name).collect();
        if !keys.is_empty() || cursor.is_none() {
            return Ok(KeyPage { keys, cursor });
        }
    }
}

fn increment<Number: FromStr + ToString>(
    host: &mut Host,
    (bucket, key, delta): (Bucket, String, Number),
) -> StoreResult<Number> {
    let request = Request::new("INCRBY").key(&host.table.get(&bucket)?.0, key);
    parse(host.query(request.argument(delta.to_string()))?.pop())
}

fn new_cas(host: &mut Host, (bucket, key): (Bucket, String)) -> StoreResult<Resource<Cas>> {
    let prefix = &host.table.get(&bucket)?.0;
    read_cas(host, format!("{prefix}{key}"))
}

fn read_cas(host: &mut Host, key: String) -> StoreResult<Resource<Cas>> {
    let mut values = host.query(Request::new("GET").argument(&key))?;
    Ok(host.table.push(Cas {
        key,
        current: values.pop().flatten(),
        _memory: host.result_memory.take(),
    })?)
}

fn current(host: &mut Host, (cas,): (Resource<Cas>,)) -> StoreResult<Value> {
    host.charge_result(host.table.get(&cas)?.current.as_ref().map_or(0, Vec::len))?;
    Ok(host.table.get(&cas)?.current.clone())
}

/// Returns a handle for the next attempt if the value has changed.
fn swap(host: &mut Host, cas: Resource<Cas>, value: Vec<u8>) -> StoreResult<Option<Resource<Cas>>> {
    let Cas { key, current, .. } = host.table.delete(cas)?;
    let request = Request::new("EVAL").argument(SWAP_SCRIPT).argument("1");
    let request = request.argument(&key).argument(value);
    let request = current.into_iter().fold(request, Request::argument);
    match parse::<u8>(host.query(request)?.pop())? {
        1 => Ok(None),
        _ => read_cas(host, key).map(Some),
    }
}
