//! `docker-init [OPTIONS] [--] PROGRAM [ARGS]`: runs a program, reaps orphans, forwards signals, and exits with the program's status.
//!
//! As process 1 it adopts a child that the runtime has already forked, named by `SHOAL_INIT_CHILD`, its first variable. It then
//! begins with all signals blocked, and tells the child to continue by closing its standard input. It has no C library, so that
//! each container's copy is tiny.
#![no_std]
#![no_main]
#![no_builtins]

use core::arch::{asm, global_asm};

const SIGCHLD: isize = 17;
const WNOHANG: usize = 1;

/// A system call's numbers on x86_64 and on aarch64.
type Call = (usize, usize);
const CLOSE: Call = (3, 57);
const CLONE: Call = (56, 220);
const EXECVE: Call = (59, 221);
const EXIT: Call = (231, 94);
const KILL: Call = (62, 129);
const PRCTL: Call = (157, 167);
const SIGPROCMASK: Call = (14, 135);
const SIGTIMEDWAIT: Call = (128, 137);
const WAIT: Call = (61, 260);
const WRITE: Call = (1, 64);

/// A pointer into a NUL-terminated string, and one into a null-terminated array of those.
type Text = *const u8;
type List = *const Text;

// The stack begins with the number of arguments and the pointers to them.
#[cfg(target_arch = "x86_64")]
global_asm!(".globl _start", "_start:", "mov rdi, rsp", "call {}", sym run);
#[cfg(target_arch = "aarch64")]
global_asm!(".globl _start", "_start:", "mov x0, sp", "bl {}", sym run);

unsafe extern "C" fn run(stack: *const usize) -> ! {
    const SET_NAME: usize = 15;
    let (mut program, mut status, all) = (0, 0_i32, u64::MAX);
    // SAFETY: the kernel has laid out arguments and environment as in execve(2), and each pointer given to the kernel is to a
    // live value of the size it expects.
    unsafe {
        let args: List = stack.add(1).cast();
        let env = args.add(*stack + 1);
        if let Some(mut digit) = strip_prefix(*env, b"SHOAL_INIT_CHILD=") {
            while *digit != 0 {
                program = program * 10 + usize::from(*digit - b'0');
                digit = digit.add(1);
            }
            call(PRCTL, [SET_NAME, c"docker-init".as_ptr() as usize, 0, 0]);
            call(CLOSE, [0; 4]);
        } else {
            program = spawn(args.add(1), env);
        }
        loop {
            while let pid @ 1.. = call(WAIT, [usize::MAX, &raw mut status as usize, WNOHANG, 0]) {
                if pid as usize == program {
                    let code = match status & 0x7f {
                        0 => status >> 8,
                        signal => 128 + signal,
                    };
                    call(EXIT, [code as usize, 0, 0, 0]);
                }
            }
            let signal = call(SIGTIMEDWAIT, [&raw const all as usize, 0, 0, 8]);
            if signal > 0 && signal != SIGCHLD {
                call(KILL, [program, signal as usize, 0, 0]);
            }
        }
    }
}

/// Starts the program that follows the options, and returns its pid with all signals blocked.
unsafe fn spawn(mut args: List, env: List) -> usize {
    const SET_CHILD_SUBREAPER: usize = 36;
    const SET_MASK: usize = 2;
    // SAFETY: see `run`.
    unsafe {
        while let Some(option) = strip_prefix(*args, b"-") {
            args = args.add(1);
            match (*option, strip_prefix(option, b"-version")) {
                (_, Some(_)) => exit(1, b"shoal-init\n", 0),
                (b'-', _) if *option.add(1) == 0 => break,
                // Orphans are always reaped, and nothing is logged.
                (b's' | b'v' | b'w', _) => {}
                _ => exit(
                    2,
                    b"docker-init: only the options -s, -v and -w are supported\n",
                    1,
                ),
            }
        }
        if (*args).is_null() {
            exit(2, b"usage: docker-init [--] PROGRAM [ARGS]\n", 1);
        }
        let (all, mut before) = (u64::MAX, 0_u64);
        call(PRCTL, [SET_CHILD_SUBREAPER, 1, 0, 0]);
        call(
            SIGPROCMASK,
            [
                SET_MASK,
                &raw const all as usize,
                &raw mut before as usize,
                8,
            ],
        );
        match call(CLONE, [SIGCHLD as usize, 0, 0, 0]) {
            0 => {
                call(SIGPROCMASK, [SET_MASK, &raw const before as usize, 0, 8]);
                execute(args, env)
            }
            pid @ 1.. => pid as usize,
            _ => exit(2, b"docker-init: failed to fork\n", 1),
        }
    }
}

/// Executes a program, searching `PATH` as execvp(3) does.
unsafe fn execute(args: List, env: List) -> ! {
    const ROOM: usize = 4096;
    const EACCES: isize = 13;
    // SAFETY: see `run`. No more than `ROOM` bytes are written to the buffer, and one more for the NUL.
    unsafe {
        let mut directory: Text = c"/usr/local/bin:/usr/bin:/bin".as_ptr().cast();
        let mut variable = env;
        while !(*variable).is_null() {
            directory = strip_prefix(*variable, b"PATH=").unwrap_or(directory);
            variable = variable.add(1);
        }
        let mut letter = *args;
        while *letter != 0 {
            if *letter == b'/' {
                directory = c"".as_ptr().cast();
            }
            letter = letter.add(1);
        }
        let mut buffer = core::mem::MaybeUninit::<[u8; ROOM + 1]>::uninit();
        let (path, mut code) = (buffer.as_mut_ptr().cast::<u8>(), 127);
        loop {
            let mut length = 0;
            let mut push = |byte| {
                *path.add(length) = byte;
                length = ROOM.min(length + 1);
            };
            let first = directory;
            while !matches!(*directory, 0 | b':') {
                push(*directory);
                directory = directory.add(1);
            }
            if directory != first {
                push(b'/');
            }
            letter = *args;
            while *letter != 0 {
                push(*letter);
                letter = letter.add(1);
            }
            push(0);
            if call(EXECVE, [path as usize, args as usize, env as usize, 0]) == -EACCES {
                code = 126;
            }
            if *directory == 0 {
                exit(2, b"docker-init: failed to execute the program\n", code);
            }
            directory = directory.add(1);
        }
    }
}

/// Returns the rest of `text` after `prefix`. `text` may be null.
unsafe fn strip_prefix(mut text: Text, prefix: &[u8]) -> Option<Text> {
    // SAFETY: `prefix` has no NUL, so the comparison stops at the end of `text`.
    unsafe {
        for byte in prefix {
            if text.is_null() || *text != *byte {
                return None;
            }
            text = text.add(1);
        }
    }
    Some(text)
}

fn exit(stream: usize, message: &[u8], code: usize) -> ! {
    loop {
        // SAFETY: the pointer and length are those of a live slice.
        unsafe {
            call(WRITE, [stream, message.as_ptr() as usize, message.len(), 0]);
            call(EXIT, [code, 0, 0, 0]);
        }
    }
}

unsafe fn call(number: Call, [a, b, c, d]: [usize; 4]) -> isize {
    let result;
    // SAFETY: these are the registers of syscall(2); the caller is responsible for the arguments.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!("syscall", inlateout("rax") number.0 => result, in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d,
            lateout("rcx") _, lateout("r11") _);
        #[cfg(target_arch = "aarch64")]
        asm!("svc 0", in("x8") number.1, inlateout("x0") a => result, in("x1") b, in("x2") c, in("x3") d);
    }
    result
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
