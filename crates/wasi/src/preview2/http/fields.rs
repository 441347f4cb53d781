//! Headers and trailers as resources.
//!
//! Limits: a program traps if its fields exceed `FIELDS_BYTES_MAX`.

use crate::preview2::bindings::wasi::http::types::{self, HeaderError};
use crate::preview2::budget::Reservation;
use crate::preview2::host::Host;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_http::message::{FieldError, Fields};
use wasmtime::component::Resource;
use wasmtime::{Error, Result};

const FIELDS_BYTES_MAX: usize = 32 << 10;

pub struct GuestFields {
    pub fields: Fields,
    memory: Reservation,
    is_mutable: bool,
}

pub type Headers = Resource<GuestFields>;
type HeaderResult<T = ()> = Result<Result<T, HeaderError>>;

impl From<FieldError> for HeaderError {
    fn from(error: FieldError) -> Self {
        match error {
            FieldError::Invalid => Self::InvalidSyntax,
            FieldError::Forbidden => Self::Forbidden,
        }
    }
}

impl GuestFields {
    /// Makes room for lines whose names and values have these sizes.
    fn reserve(&mut self, sizes: impl Iterator<Item = usize>) -> Result<()> {
        let size = self.fields.size() + sizes.map(|it| it + ": \r\n".len()).sum::<usize>();
        if size > FIELDS_BYTES_MAX {
            return Err(Error::msg("the HTTP headers are larger than 32 KiB"));
        }
        // A vector grows by doubling.
        self.memory.grow_to(2 * size)
    }

    fn check(&self, name: &str, values: &[Vec<u8>]) -> Result<(), HeaderError> {
        if !self.is_mutable {
            return Err(HeaderError::Immutable);
        }
        Fields::check(name, b"")?;
        Ok(values.iter().try_for_each(|it| Fields::check(name, it))?)
    }
}

impl Host {
    fn new_fields(&self, fields: Fields, is_mutable: bool) -> Result<GuestFields> {
        let memory = self.budget.reserve(fields.size())?;
        Ok(GuestFields {
            fields,
            memory,
            is_mutable,
        })
    }

    pub(super) fn push_immutable(&mut self, fields: Fields) -> Result<Headers> {
        Ok(self.table.push(self.new_fields(fields, false)?)?)
    }
}

impl types::HostFields for Host {
    fn new(&mut self) -> Result<Headers> {
        Ok(self.table.push(self.new_fields(Fields::default(), true)?)?)
    }

    fn from_list(&mut self, entries: Vec<(String, Vec<u8>)>) -> HeaderResult<Headers> {
        let mut this = self.new_fields(Fields::default(), true)?;
        this.reserve(entries.iter().map(|it| it.0.len() + it.1.len()))?;
        match entries
            .iter()
            .try_for_each(|it| this.fields.append(&it.0, &it.1))
        {
            Ok(()) => Ok(Ok(self.table.push(this)?)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    fn get(&mut self, this: Headers, name: String) -> Result<Vec<Vec<u8>>> {
        let values = self.table.get(&this)?.fields.get(&name);
        Ok(values.map(Vec::from).collect())
    }

    fn has(&mut self, this: Headers, name: String) -> Result<bool> {
        Ok(self.table.get(&this)?.fields.has(&name))
    }

    fn set(&mut self, this: Headers, name: String, values: Vec<Vec<u8>>) -> HeaderResult {
        let this = self.table.get_mut(&this)?;
        this.reserve(values.iter().map(|it| name.len() + it.len()))?;
        Ok(this.check(&name, &values).and_then(|()| {
            this.fields.remove(&name);
            Ok(values
                .iter()
                .try_for_each(|it| this.fields.append(&name, it))?)
        }))
    }

    fn delete(&mut self, this: Headers, name: String) -> HeaderResult {
        self.set(this, name, Vec::new())
    }

    fn append(&mut self, this: Headers, name: String, value: Vec<u8>) -> HeaderResult {
        let this = self.table.get_mut(&this)?;
        this.reserve([name.len() + value.len()].into_iter())?;
        Ok(this
            .check(&name, &[])
            .and_then(|()| Ok(this.fields.append(&name, &value)?)))
    }

    fn entries(&mut self, this: Headers) -> Result<Vec<(String, Vec<u8>)>> {
        let entries = self.table.get(&this)?.fields.iter();
        Ok(entries.map(|it| (it.0.into(), it.1.into())).collect())
    }

    fn clone(&mut self, this: Headers) -> Result<Headers> {
        let fields = self.table.get(&this)?.fields.clone();
        Ok(self.table.push(self.new_fields(fields, true)?)?)
    }

    fn drop(&mut self, this: Headers) -> Result<()> {
        self.delete(this)
    }
}
