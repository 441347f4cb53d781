//! Parses a command's JSON output into the blocks that external programs rely on.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};
use xtask::qemu::QemuConfig;
use xtask::session::Session;

use crate::poll;

/// Boots a machine whose shell answers in JSON.
pub fn boot(config: &QemuConfig) -> anyhow::Result<Session> {
    Ok(Session::boot(&config.clone().setting("shell=framed-json"))?)
}

/// Waits for a DHCP lease. Without a lease, connections to a forwarded port stall until QEMU retries them.
pub fn wait_for_lease(session: &mut Session) -> anyhow::Result<()> {
    poll::until("an address", Duration::from_secs(120), || {
        let leases = Report::query(session, "dhcp leases | json")?;
        Ok((!leases.column("leases", "address")?.is_empty()).then_some(()))
    })
}

/// The JSON output of one command.
#[derive(Clone, Debug)]
pub struct Report {
    pub command: String,
    blocks: Vec<Value>,
}

impl Report {
    /// Runs a command that must succeed.
    pub fn query(session: &mut Session, command: &str) -> anyhow::Result<Report> {
        let answer = session.run(command)?;
        let report = Report::parse(&answer.output)?;
        ensure!(answer.ok, "{command}: the verdict says that it failed");
        Ok(report)
    }

    pub fn parse(text: &str) -> anyhow::Result<Report> {
        let document = parse_line(text)?;
        if document["ok"] != true {
            bail!("a command failed: {text}");
        }
        let command = document["command"]
            .as_str()
            .context("the document names no command")?;
        let blocks = document["report"]
            .as_array()
            .context("the document has no report")?;
        Ok(Report {
            command: command.to_string(),
            blocks: blocks.clone(),
        })
    }

    /// Returns the kind, title, columns and field keys of each block.
    pub fn schema(&self) -> Vec<Value> {
        let outline = |block: &Value| {
            let keys = block["fields"].as_object().into_iter().flat_map(Map::keys);
            let keys: Vec<_> = keys.collect();
            json!([block["kind"], block["title"], block["columns"], keys])
        };
        self.blocks.iter().map(outline).collect()
    }

    /// Returns the fields of the block named `title`.
    pub fn fields(&self, title: &str) -> anyhow::Result<&Map<String, Value>> {
        let fields = self.block(title, "fields")?["fields"].as_object();
        fields.with_context(|| format!("{title} has no fields"))
    }

    /// Returns the numeric field `key` of the block named `title`.
    pub fn number(&self, title: &str, key: &str) -> anyhow::Result<u64> {
        let value = self.fields(title)?.get(key);
        let value = value.with_context(|| format!("{title} has no {key}"))?;
        value
            .as_u64()
            .with_context(|| format!("{key} of {title} is {value}, not a number"))
    }

    /// Returns the values in column `name` of the table named `title`.
    pub fn column(&self, title: &str, name: &str) -> anyhow::Result<Vec<&Value>> {
        let table = self.block(title, "table")?;
        let columns = strings(&table["columns"])?;
        let index = columns
            .iter()
            .position(|column| column == name)
            .with_context(|| format!("{title} has no column {name}"))?;
        let rows = table["rows"]
            .as_array()
            .with_context(|| format!("{title} has no rows"))?;
        for row in rows {
            let width = row.as_array().map(Vec::len);
            ensure!(
                width == Some(columns.len()),
                "a row of {title} does not fit its columns: {row}"
            );
        }
        Ok(rows.iter().map(|row| &row[index]).collect())
    }

    /// The values of a column of strings.
    pub fn text_column(&self, title: &str, name: &str) -> anyhow::Result<Vec<String>> {
        strings(&json!(self.column(title, name)?))
    }

    /// The numbers in a column. Other cells are skipped.
    pub fn number_column(&self, title: &str, name: &str) -> anyhow::Result<Vec<u64>> {
        let cells = self.column(title, name)?;
        Ok(cells.into_iter().filter_map(Value::as_u64).collect())
    }

    /// The value of `column` in the first row whose `key` column is `name`.
    pub fn cell(&self, title: &str, key: &str, name: &str, column: &str) -> anyhow::Result<&Value> {
        let row = self.column(title, key)?.iter().position(|it| *it == name);
        let row = row.with_context(|| format!("{title} has no {key} {name}: {self:?}"))?;
        Ok(self.column(title, column)?[row])
    }

    /// Returns the string field `key` of the block named `title`.
    pub fn text(&self, title: &str, key: &str) -> anyhow::Result<String> {
        let text = self.fields(title)?.get(key).and_then(Value::as_str);
        Ok(text.context(format!("{title} has no text {key}"))?.into())
    }

    /// Returns the lines of the text block named `title`.
    pub fn lines(&self, title: &str) -> anyhow::Result<Vec<String>> {
        strings(&self.block(title, "text")?["lines"])
    }

    fn block(&self, title: &str, kind: &str) -> anyhow::Result<&Value> {
        let mut blocks = self.blocks.iter();
        blocks
            .find(|block| block["title"] == title && block["kind"] == kind)
            .with_context(|| format!("{} has no {kind} {title:?}", self.command))
    }
}

/// Parses a JSON document that must be a single line.
pub fn parse_line(text: &str) -> anyhow::Result<Value> {
    let line = text.trim_suffix('\n');
    ensure!(!line.contains('\n'), "more than one line: {text}");
    serde_json::from_str(line).with_context(|| format!("not JSON: {text}"))
}

fn strings(list: &Value) -> anyhow::Result<Vec<String>> {
    serde_json::from_value(list.clone()).with_context(|| format!("{list} is no list of texts"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEM: &str = r#"{"command":"mem","ok":true,"report":[{"kind":"fields","title":"memory","fields":{"total_bytes":5,"tpm":null}},{"kind":"table","title":"pools","columns":["name","used"],"rows":[["threads",9]]}]}"#;

    #[test]
    fn blocks_are_found_by_their_titles() {
        let report = Report::parse(MEM).unwrap();
        assert_eq!(report.number("memory", "total_bytes").unwrap(), 5);
        assert_eq!(report.column("pools", "used").unwrap(), [9]);
        assert_eq!(report.schema()[1][2], json!(["name", "used"]));
    }

    #[test]
    fn an_error_names_the_missing_item() {
        let report = Report::parse(MEM).unwrap();
        for (result, missing) in [
            (report.number("memory", "tpm"), "tpm"),
            (report.number("memory", "free_bytes"), "free_bytes"),
            (report.number("pools", "used"), "pools"),
        ] {
            assert!(result.unwrap_err().to_string().contains(missing));
        }
    }

    #[test]
    fn a_failed_command_is_no_report() {
        let text = r#"{"command":"mem staus","ok":false,"error":"unknown"}"#;
        assert!(Report::parse(text).is_err());
        assert!(Report::parse("RayOS\n").is_err());
        assert!(Report::parse("{}\n{}\n").is_err());
    }
}
