//! Computes the heap that Wasmtime takes for each instance of a component.
//!
//! Its resource limiter sees only memories and tables, and a small file can instantiate one module many times.

use rayos_base::heap::can_allocate;
use wasmtime::{Result, ValRaw, ensure, format_err};
use wasmtime_environ::component::{
    ComponentArtifacts, GlobalInitializer, InstantiateModule, VMComponentOffsets,
};
use wasmtime_environ::object::read::elf::ElfFile64;
use wasmtime_environ::object::{Endianness, Object, ObjectSection};
use wasmtime_environ::{HostPtr, VMOffsets, obj};

const HEAP_BYTES_MAX: usize = 8 << 20;
/// An estimate for the engine's record of an inner instance.
const RECORD_BYTES: usize = 512;
/// An estimate of how much metadata can grow when it is decoded.
const DECODED_RATIO: usize = 32;
/// How often the size of the file may be copied into memories, which cannot be preempted.
const COPIES_MAX: usize = 4;
/// The destructor of one type can be the `resource.drop` of another, and nothing in such a chain checks the stack.
const RESOURCE_TYPES_MAX: usize = 256;

/// Takes the compiler's output. Call it before loading, which assumes that the heap has room for the metadata.
pub fn instance_heap_bytes(code: &[u8]) -> Result<usize> {
    let file = ElfFile64::<Endianness>::parse(code).ok();
    let metadata = file.and_then(|it| it.section_by_name(obj::ELF_WASMTIME_INFO)?.data().ok());
    let metadata = metadata.ok_or_else(|| format_err!("the compiled code has no metadata"))?;
    ensure!(
        can_allocate(metadata.len() * DECODED_RATIO),
        "no memory for the component's declarations; give the node more memory"
    );

    let artifacts: ComponentArtifacts = postcard::from_bytes(metadata)?;
    let component = &artifacts.info.component;
    ensure!(
        component.defined_resource_instances.len() <= RESOURCE_TYPES_MAX,
        "the component defines more than {RESOURCE_TYPES_MAX} resource types"
    );

    let mut heap_bytes = VMComponentOffsets::new(HostPtr, component).size_of_vmctx() as usize
        + component.num_runtime_component_instances as usize * RECORD_BYTES;
    let mut data_bytes = 0;
    for initializer in &component.initializers {
        if let GlobalInitializer::InstantiateModule(InstantiateModule::Static(index, _), _) =
            initializer
        {
            let module = &artifacts.static_modules[*index].module;
            // A segment itself takes as much as two elements.
            let elements = module.passive_elements.values().map(|it| it.1 as usize + 2);
            heap_bytes += RECORD_BYTES
                + VMOffsets::new(HostPtr, module).size_of_vmctx() as usize
                + elements.sum::<usize>() * size_of::<ValRaw>();
            data_bytes += module
                .runtime_data
                .values()
                .map(|it| it.len())
                .sum::<usize>();
        }
        ensure!(
            heap_bytes <= HEAP_BYTES_MAX && data_bytes <= COPIES_MAX * code.len(),
            "the component instantiates too many functions, globals or segments"
        );
    }

    Ok(heap_bytes)
}
