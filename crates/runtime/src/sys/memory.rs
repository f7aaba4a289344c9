//! Reduces the memory that a process keeps resident.

use libc::c_void;

unsafe extern "C" {
    /// The ELF header of this program. The linker defines the symbol.
    #[link_name = "__ehdr_start"]
    static ELF_HEADER: u8;
}

/// Releases the resident pages of the executable. They are read again from the page cache when needed.
pub(crate) fn forget_program() {
    for (start, length) in program_pages() {
        // SAFETY: the range is whole pages of a private mapping of the executable that nothing may write
        // to, so that its content is the file's, now and when it is read again.
        unsafe { libc::madvise(start, length, libc::MADV_DONTNEED) };
    }
}

/// The parts of this program that are mapped from its file and never written, not even by the dynamic
/// loader (elf(5)), as whole pages.
fn program_pages() -> Vec<(*mut c_void, usize)> {
    // SAFETY: reads the auxiliary vector that the kernel passed at startup (getauxval(3)).
    let told = |what| unsafe { libc::getauxval(what) };
    let (table, count) = (told(libc::AT_PHDR), told(libc::AT_PHNUM));
    let (Ok(table_at), Ok(count)) = (usize::try_from(table), usize::try_from(count)) else {
        return Vec::new();
    };
    if table_at == 0 {
        return Vec::new();
    }
    // SAFETY: the kernel's values are address and length of the program's own table of headers, which
    // stays mapped, and is not written, for as long as the process lives.
    let headers = unsafe { std::slice::from_raw_parts(table_at as *const libc::Elf64_Phdr, count) };
    // A static program may have no `PT_PHDR`, so the load address comes from the ELF header.
    let first = headers
        .iter()
        .find(|header| header.p_type == libc::PT_LOAD && header.p_offset == 0);
    let loaded_at = (&raw const ELF_HEADER).addr() as u64;
    let page = told(libc::AT_PAGESZ).max(4096);
    let Some(base) = first.and_then(|first| loaded_at.checked_sub(first.p_vaddr)) else {
        return Vec::new();
    };
    let read_only = headers
        .iter()
        .filter(|header| header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0);
    read_only
        .map(|header| {
            let start = (base + header.p_vaddr).next_multiple_of(page);
            let end = (base + header.p_vaddr + header.p_memsz) / page * page;
            (start as *mut c_void, end.saturating_sub(start) as usize)
        })
        .filter(|(_, length)| *length > 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_keeps_running_after_its_code_is_paged_out() {
        let text = std::hint::black_box("still here").to_owned();
        let code = program_pages();
        let here = a_process_keeps_running_after_its_code_is_paged_out as fn() as usize;
        let holds = |(start, length): &(*mut c_void, usize)| {
            (*start as usize..*start as usize + length).contains(&here)
        };
        assert!(code.iter().any(holds), "{here:x} is in none of {code:?}");
        let mapped = std::fs::read_to_string("/proc/self/maps").unwrap();
        for (start, length) in code {
            let within = |line: &str| {
                let (range, rest) = line.split_once(' ')?;
                let (from, to) = range.split_once('-')?;
                let from = usize::from_str_radix(from, 16).ok()?;
                let to = usize::from_str_radix(to, 16).ok()?;
                let holds = from <= start as usize && start as usize + length <= to;
                holds.then(|| rest.to_owned())
            };
            let line = mapped.lines().find_map(within).expect("one mapping");
            assert!(!line[..4].contains('w'), "{line}");
        }
        forget_program();
        assert_eq!(text, "still here");
    }
}
