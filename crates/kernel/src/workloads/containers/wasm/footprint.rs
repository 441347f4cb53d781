//! Bounds the heap that the interpreter can take for a module.
//!
//! The interpreter, wasmi, panics if an allocation fails, and the kernel does not unwind the stack after such a panic.
//! So before wasmi gets a module, this file validates the module one instruction at a time, and adds up the most heap
//! that wasmi could need for it. That sum is the module's *footprint*; it does not include linear memory. The module is
//! refused as soon as the sum exceeds a budget, which also bounds the time that loading takes.
//!
//! wasmi *translates* each function to its own bytecode before running it. The byte costs in this file are those of
//! wasmi 2. The simulator's footprint tests compare the costs with wasmi's real allocations.

use alloc::format;
use alloc::string::{String, ToString};
use wasmparser::{
    BinaryReader, BinaryReaderError, DataKind, FuncType, FuncValidator, FunctionBody, Operator,
    Parser, Payload, ValidPayload, Validator, ValidatorResources, WasmFeatures,
};

/// The features that `interpreted::config` enables.
const FEATURES: WasmFeatures = WasmFeatures::WASM2
    .difference(WasmFeatures::SIMD)
    .union(WasmFeatures::TAIL_CALL)
    .union(WasmFeatures::EXTENDED_CONST);

/// The factor by which a vector's memory use peaks while it grows. It briefly holds both the old buffer and a new one
/// of twice the size.
const GROWTH: usize = 3;
/// The memory used by an empty engine and the linker.
const ENGINE_BYTES: usize = 64 << 10;
/// The bytes that wasmi needs while it validates and translates a function: for each block that has not ended yet
/// (`FRAME_BYTES`), for each value on the operand stack (`OPERAND_BYTES`), and for each local (`LOCAL_BYTES`).
const FRAME_BYTES: usize = 160;
const OPERAND_BYTES: usize = 48;
const LOCAL_BYTES: usize = 24;
/// The bytes that wasmi needs for each branch target and for each branch, while it translates a function.
const LABEL_BYTES: usize = 32;
/// The size of the wasmi bytecode instruction that copies one value.
const COPY_BYTES: usize = 24;
/// The heap bytes that wasmi needs for each byte of a constant expression, such as the initial value of a global.
const EXPRESSION_BYTES: usize = 96;

/// The part of a footprint that does not count against the container's memory limit. An ordinary program's footprint is
/// smaller than this, so the program can use the whole limit as linear memory.
const FREE: Footprint = Footprint {
    module_bytes: 1 << 20,
    scratch_bytes: 512 << 10,
};
/// A further part of `Footprint::module_bytes` is not counted against the container's memory limit: this many times the
/// limit. With a limit of 16 MiB, for example, 32 MiB are not counted, in addition to `FREE`.
///
/// This is allowed because `module_bytes` overstates what one container costs. Containers with the same program share
/// one module. Also, wasmi translates only the functions that are called, so a large program really takes about a fifth
/// of `module_bytes`.
const MODULE_OVER_LIMIT: usize = 2;

#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// The bytes needed for the module's declarations, data and translated functions.
    module_bytes: usize,
    /// Working memory to validate and translate the most demanding function.
    scratch_bytes: usize,
}

impl Footprint {
    /// Estimates a module's worst-case footprint. Fails if the module is invalid or could need more than
    /// `budget_bytes`.
    pub fn estimate(module: &[u8], budget_bytes: usize) -> Result<Self, String> {
        let mut scan = Scan {
            budget_bytes,
            ..Scan::default()
        };
        scan.module(module).map_err(|error| error.0)?;
        Ok(scan.footprint())
    }

    pub const fn total_bytes(self) -> usize {
        self.module_bytes + self.scratch_bytes
    }

    /// Returns how much of this footprint counts against a container's memory limit of `limit` bytes. The program can
    /// use the rest of the limit as linear memory.
    pub const fn charged_bytes(self, limit: usize) -> usize {
        let module = self.module_bytes.saturating_sub(FREE.module_bytes);
        module.saturating_sub(limit.saturating_mul(MODULE_OVER_LIMIT))
            + self.scratch_bytes.saturating_sub(FREE.scratch_bytes)
    }

    /// Returns the smallest container memory limit that leaves `memory_bytes` for linear memory.
    pub fn required_limit(self, memory_bytes: usize) -> usize {
        let with_module = memory_bytes.saturating_add(self.charged_bytes(0));
        let with_scratch = memory_bytes.saturating_add(self.charged_bytes(usize::MAX));
        with_scratch.max(with_module.div_ceil(1 + MODULE_OVER_LIMIT))
    }
}

struct ScanError(String);

impl From<BinaryReaderError> for ScanError {
    fn from(error: BinaryReaderError) -> Self {
        Self(error.to_string())
    }
}

#[derive(Default)]
struct Scan {
    budget_bytes: usize,
    module_bytes: usize,
    /// The peak size of each of wasmi's working buffers, in the order of `buffers` in `Scan::function`. wasmi reuses
    /// the buffers for all functions and never shrinks them.
    buffer_bytes: [usize; 6],
}

impl Scan {
    fn footprint(&self) -> Footprint {
        Footprint {
            module_bytes: self.module_bytes,
            scratch_bytes: ENGINE_BYTES + GROWTH * self.buffer_bytes.iter().sum::<usize>(),
        }
    }

    fn charge(&mut self, bytes: usize) -> Result<(), ScanError> {
        self.module_bytes += bytes;
        if self.footprint().total_bytes() > self.budget_bytes {
            return Err(ScanError(format!(
                "not enough memory: loading the program may take more than the {} KiB that are available; see mem",
                self.budget_bytes >> 10
            )));
        }
        Ok(())
    }

    fn module(&mut self, module: &[u8]) -> Result<(), ScanError> {
        let mut parser = Parser::new(0);
        let mut validator = Validator::new_with_features(FEATURES);
        parser.set_features(FEATURES);
        for payload in parser.parse_all(module) {
            let payload = payload?;
            self.charge(section_bytes(module, &payload)?)?;
            if let ValidPayload::Func(function, body) = validator.payload(&payload)? {
                self.function(function.into_validator(Default::default()), &body)?;
            }
        }
        Ok(())
    }

    fn function(
        &mut self,
        mut validator: FuncValidator<ValidatorResources>,
        body: &FunctionBody<'_>,
    ) -> Result<(), ScanError> {
        let mut reader = body.get_binary_reader();
        validator.read_locals(&mut reader)?;
        let locals = validator.len_locals() as usize;
        self.charge(body.range().len() + locals)?;

        let mut code_bytes = 0;
        let mut labels = 0;
        let mut else_operands = 0;
        while !reader.eof() && validator.control_stack_height() > 0 {
            let offset = reader.original_position();
            let operator = reader.read_operator()?;

            // The arity is the number of values that the instruction pops and pushes. It is unknown only for an invalid
            // instruction, which `validator.op` rejects below.
            let arity = operator.operator_arity(&validator.visitor(offset));
            let (inputs, outputs) = arity.unwrap_or((0, 0));
            let inputs = inputs as usize;
            let outputs = outputs as usize;
            let (bytes, new_labels) = instruction_cost(&operator, inputs, outputs);
            code_bytes += bytes;
            labels += new_labels;
            if matches!(operator, Operator::If { .. }) {
                else_operands += outputs;
            }

            let buffers = [
                code_bytes,
                labels * LABEL_BYTES,
                locals * LOCAL_BYTES,
                else_operands * OPERAND_BYTES,
                (validator.operand_stack_height() as usize + outputs) * OPERAND_BYTES,
                validator.control_stack_height() as usize * FRAME_BYTES,
            ];
            for (peak, bytes) in self.buffer_bytes.iter_mut().zip(buffers) {
                *peak = bytes.max(*peak);
            }

            self.charge(bytes)?;
            validator.op(offset, &operator)?;
        }

        Ok(validator.finish(body.range().end)?)
    }
}

/// Returns two costs of translating one instruction: the bytes of wasmi bytecode, and the number of branch targets and
/// branches. `inputs` and `outputs` are the numbers of values that the instruction pops and pushes.
fn instruction_cost(operator: &Operator<'_>, inputs: usize, outputs: usize) -> (usize, usize) {
    use Operator::*;
    let copies = COPY_BYTES * inputs.max(outputs);
    match operator {
        Nop | Drop => (0, 0),
        LocalGet { .. } | LocalSet { .. } | I32Const { .. } => (16, 0),
        I64Const { .. } => (COPY_BYTES, 0),
        Block { .. } => (copies, 1),
        Loop { .. } | End | Br { .. } | Return => (16 + copies, 1),
        If { .. } | BrIf { .. } => (24 + copies, 3),
        Else => (40 + copies, 1),
        BrTable { targets } => {
            let count = targets.len() as usize + 1;
            (32 + copies + count * (8 + inputs), 2 * count)
        }
        Call { .. } | CallIndirect { .. } | ReturnCall { .. } | ReturnCallIndirect { .. } => {
            (32 + inputs + COPY_BYTES * outputs, 0)
        }
        // Any other instruction is charged for its bytecode, and for a copy of its result to the stack. The copy is not
        // needed if a later instruction takes the result as an operand. So an instruction with operands is charged
        // less, to make up for the copies that were charged for those operands.
        _ if inputs == 0 => (32, 0),
        _ if inputs == 1 => (24, 0),
        _ => (16, 0),
    }
}

/// Memory that a section's declarations take in the module and in an instance.
fn section_bytes(module: &[u8], payload: &Payload<'_>) -> Result<usize, ScanError> {
    let size = payload.as_section().map_or(0, |(_, range)| range.len());
    let (count, item_bytes, content_bytes) = match payload {
        Payload::TypeSection(types) => {
            check_types(BinaryReader::new(
                &module[types.range()],
                types.range().start,
            ))?;
            (types.count(), 768, 32 * size)
        }
        Payload::ImportSection(imports) => (imports.count(), 768, 8 * size),
        Payload::ExportSection(exports) => (exports.count(), 512, 8 * size),
        Payload::FunctionSection(functions) => (functions.count(), 320, 0),
        Payload::TableSection(tables) => (tables.count(), 256, 0),
        Payload::GlobalSection(globals) => (globals.count(), 0, EXPRESSION_BYTES * size),
        Payload::ElementSection(elements) => (elements.count(), 128, EXPRESSION_BYTES * size),
        Payload::DataSection(segments) => {
            let mut bytes = 0;
            for segment in segments.clone() {
                let segment = segment?;
                bytes += GROWTH * segment.data.len();
                bytes += match segment.kind {
                    DataKind::Passive => 32,
                    // The segment's offset is a constant expression. If that is just one instruction followed by `end`,
                    // wasmi stores it without allocating. So skip two instructions.
                    DataKind::Active { offset_expr, .. } => {
                        let operators = offset_expr.get_operators_reader().into_iter();
                        EXPRESSION_BYTES * operators.skip(2).count()
                    }
                };
            }
            (segments.count(), 112, bytes)
        }
        _ => (0, 0, 0),
    };
    Ok(count as usize * item_bytes + content_bytes)
}

/// Fails if the type section has anything but function types. This must run before wasmparser validates the section.
/// For a recursion group (a list of types, from the GC proposal), wasmparser allocates memory for the declared number
/// of types, and only then notices that the GC proposal is disabled.
fn check_types(mut reader: BinaryReader<'_>) -> Result<(), ScanError> {
    const FUNCTION: u8 = 0x60;
    for _ in 0..reader.read_var_u32()? {
        if reader.read_u8()? != FUNCTION {
            return Err(ScanError(
                "the module uses WebAssembly GC types, which are not supported".into(),
            ));
        }
        reader.read::<FuncType>()?;
    }
    Ok(())
}
