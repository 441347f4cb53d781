//! `wasi:config`: the container's variables and secrets.

use super::host::Host;
use crate::WasiContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Linker, Lower};

/// These differ only in their names.
const INTERFACES: [&str; 4] = [
    "wasi:config/store@0.2.0-rc.1",
    "wasi:config/store@0.2.0-draft",
    "wasi:config/store@0.2.0-draft-2024-09-27",
    "wasi:config/runtime@0.2.0-draft",
];

#[derive(ComponentType, Lower)]
#[component(variant)]
enum ConfigError {
    #[component(name = "upstream")]
    Upstream(String),
    #[component(name = "io")]
    #[expect(dead_code, reason = "the interface's type has this case")]
    Io(String),
}

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    for name in INTERFACES {
        let mut interface = linker.instance(name)?;
        interface.func_wrap("get", |mut store, (key,): (String,)| {
            store.data_mut().with(|_, wasi| (get(wasi, &key),))
        })?;
        interface.func_wrap("get-all", |mut store, ()| {
            let all = store.data_mut().with(|_, wasi| get_all(wasi))?;
            store
                .data_mut()
                .charge_result(all.iter().map(|it| it.0.len() + it.1.len()).sum())?;
            Ok((Ok::<_, ConfigError>(all),))
        })?;
    }
    Ok(())
}

/// A secret hides a variable of the same name.
fn settings(wasi: &WasiContext) -> SortedMap<&str, &[u8]> {
    let variables = wasi.environment.iter().filter_map(|it| it.split_once('='));
    let variables = variables.map(|(name, value)| (name, value.as_bytes()));
    let secrets = wasi.secrets.iter().map(|it| (&it.0[..], &it.1[..]));
    variables.chain(secrets).collect()
}

fn get(wasi: &WasiContext, key: &str) -> Result<Option<String>, ConfigError> {
    let value = settings(wasi).get(key).map(|it| it.to_vec());
    let text = value.map(String::from_utf8).transpose();
    text.map_err(|_| ConfigError::Upstream(format!("not UTF-8; read /run/secrets/{key} instead")))
}

fn get_all(wasi: &WasiContext) -> Vec<(String, String)> {
    let text = |(name, value): (&str, _)| Some((name.into(), str::from_utf8(value).ok()?.into()));
    settings(wasi).into_iter().filter_map(text).collect()
}
