//! Tests the OpenAPI description with a generated client and Schemathesis.

use rayos_tests::form;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, PREFIX_LEN, blank_image, shell};
use xtask::examples::python_package_with_dependencies;
use xtask::qemu::devices::Device;

const TOKEN: &str = "correct-horse";

#[test]
#[ignore = "it takes minutes"]
fn a_generated_client_works_and_schemathesis_finds_no_server_error() -> anyhow::Result<()> {
    let generator = python_package_with_dependencies("openapi-python-client==0.29.1")?;
    let schemathesis = python_package_with_dependencies("schemathesis==4.32.5")?;
    let generator = generator.display();
    let schemathesis = schemathesis.display();
    let lab = Lab::new()?;
    let disk = Device::disk(blank_image(lab.scratch_dir(), 128)?);
    // Without a name server, commands do not wait for made-up hosts.
    let settings = format!("ip={GUEST}/{PREFIX_LEN} token={TOKEN}");
    let mut guest = Guest::boot_plain(&lab.machine().with_device(disk).setting(&settings))?;
    guest.wait_until_reachable(&lab, GUEST.into())?;
    guest.format_first_disk()?;

    let header = format!("'Authorization: Bearer {TOKEN}'");
    let client = format!(
        "curl -fsSO -H {header} http://{GUEST}/openapi.json; \
         export PYTHONPATH='{generator}':. PATH='{generator}/bin':\"$PATH\"; \
         openapi-python-client generate --path openapi.json --meta none --output-path rayos --fail-on-warning; \
         python3 $clients/openapi/client.py http://{GUEST} {TOKEN}"
    );
    shell(&lab, &client)?;

    let examples = form::short_or_long(3, 12);
    let fuzz = format!(
        "PYTHONPATH='{schemathesis}' '{schemathesis}/bin/schemathesis' --config-file $clients/openapi/schemathesis.toml \
         run openapi.json --url http://{GUEST} -H {header} --phases fuzzing --mode positive --max-examples {examples} \
         --checks not_a_server_error,content_type_conformance,response_schema_conformance"
    );
    println!("{}", shell(&lab, &fuzz)?);
    // A client that had locked itself out would have seen no server error either.
    shell(
        &lab,
        &format!("curl -fsS -H {header} -X POST http://{GUEST}/api/v1/trace/sampling/0"),
    )?;
    guest.check_health()
}
