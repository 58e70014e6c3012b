//! The names of the functions in this process, from the symbol tables of its program and libraries.
//!
//! Debug information is not read: it would need far more memory, and packages do not contain it. An
//! inlined function therefore counts as part of its caller.

use memmap2::Mmap;
use object::read::elf::ElfFile64;
use object::{NativeEndian, Object, ObjectSection, ObjectSymbol, SymbolKind};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

/// The path of the running program, which is valid even after an upgrade has replaced the file.
const PROGRAM: &str = "/proc/self/exe";

/// The process's executable mappings, with their symbols.
pub struct Symbols {
    mappings: Vec<Mapping>,
}

/// The identity of a function. All the unnamed code of a mapping counts as one function.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Function {
    mapping: usize,
    symbol: Option<usize>,
}

struct Mapping {
    addresses: Range<u64>,
    /// The position of the mapping's first byte in its file.
    offset: u64,
    file_name: String,
    table: Option<Table>,
}

/// The functions of one ELF file, sorted by position.
struct Table {
    file: Mmap,
    symbols: Vec<Symbol>,
}

/// The positions of a function's code and of its name in their file.
struct Symbol {
    code: Range<u64>,
    name: Range<usize>,
}

impl Symbols {
    /// Reads the symbol tables. A file that cannot be read has no named functions.
    pub fn load() -> io::Result<Symbols> {
        let program = fs::read_link(PROGRAM)?;
        let maps = fs::read("/proc/self/maps")?;

        let maps = String::from_utf8_lossy(&maps);
        let mappings = maps.lines().filter_map(|line| Mapping::load(line, &program)).collect();
        Ok(Symbols { mappings })
    }

    /// Returns the function that contains `address`, or `None` if the address is not in any code.
    pub fn function_at(&self, address: u64) -> Option<Function> {
        let index = self.mappings.iter().position(|it| it.addresses.contains(&address))?;
        let mapping = &self.mappings[index];

        let position = address - mapping.addresses.start + mapping.offset;
        let symbol = mapping.table.as_ref().and_then(|table| table.symbol_at(position));
        Some(Function { mapping: index, symbol })
    }

    /// Returns a function's demangled name, or else its file's name in brackets.
    pub fn name(&self, function: Function) -> String {
        let mapping = &self.mappings[function.mapping];
        let (Some(table), Some(symbol)) = (&mapping.table, function.symbol) else {
            return format!("[{}]", mapping.file_name);
        };

        // The alternate format omits the hash, which differs between builds.
        let mangled = String::from_utf8_lossy(&table.file[table.symbols[symbol].name.clone()]);
        format!("{:#}", rustc_demangle::demangle(&mangled))
    }
}

impl Mapping {
    /// Parses a line of `/proc/self/maps`, and reads its file. Returns `None` unless the mapping is
    /// executable.
    fn load(line: &str, program: &Path) -> Option<Mapping> {
        let fields: Vec<&str> = line.splitn(6, ' ').collect();
        let [addresses, permissions, offset, _device, _inode, path] = fields[..] else {
            return None;
        };
        if !permissions.contains('x') {
            return None;
        }

        let hex = |digits| u64::from_str_radix(digits, 16).ok();
        let (start, end) = addresses.split_once('-')?;

        // A mapping without a file has a name such as `[vdso]`.
        let path = Path::new(path.trim_start());
        let file = if path == program { Path::new(PROGRAM) } else { path };
        let table = if file.is_absolute() { Table::load(file) } else { None };

        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let file_name = file_name.trim_matches(['[', ']']).into();
        Some(Mapping { addresses: hex(start)?..hex(end)?, offset: hex(offset)?, file_name, table })
    }
}

impl Table {
    fn load(path: &Path) -> Option<Table> {
        let file = File::open(path).ok()?;
        // SAFETY: the process already runs this file's code, so it relies on the file not changing.
        let file = unsafe { Mmap::map(&file) }.ok()?;
        let elf = ElfFile64::<NativeEndian>::parse(&*file).ok()?;

        // A symbol has a virtual address. All code is at the same distance from its file position.
        let text = elf.section_by_name(".text")?;
        let (text_position, _) = text.file_range()?;
        let distance = text.address().wrapping_sub(text_position);

        let all = elf.symbols().chain(elf.dynamic_symbols());
        let functions = all.filter(|it| it.kind() == SymbolKind::Text && it.size() > 0);
        let locate = functions.filter_map(|function| {
            let start = function.address().wrapping_sub(distance);
            let name = function.name_bytes().ok()?;
            let name_start = name.as_ptr().addr() - file.as_ptr().addr();
            let code = start..start.checked_add(function.size())?;
            Some(Symbol { code, name: name_start..name_start + name.len() })
        });

        // Of a function's aliases, keep the shortest: `write`, not `__libc_write`.
        let mut symbols: Vec<Symbol> = locate.collect();
        symbols.sort_unstable_by_key(|symbol| (symbol.code.start, symbol.name.len()));
        symbols.dedup_by_key(|symbol| symbol.code.start);
        Some(Table { file, symbols })
    }

    /// Returns the index of the symbol whose code contains the file position `position`.
    fn symbol_at(&self, position: u64) -> Option<usize> {
        let index = self.symbols.partition_point(|it| it.code.start <= position).checked_sub(1)?;
        self.symbols[index].code.contains(&position).then_some(index)
    }
}
