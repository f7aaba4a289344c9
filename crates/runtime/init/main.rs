//! `shoal-init PID`: reaps orphans, passes signals on to its child PID, and ends with that one's status.
//!
//! It begins with all signals blocked, and tells the child to go on by closing its standard input. It has no C library, so that
//! each container's copy is a single page.
#![no_std]
#![no_main]

use core::arch::{asm, global_asm};

const SIGCHLD: isize = 17;
const WNOHANG: usize = 1;

/// A system call's numbers on x86_64 and on aarch64.
type Call = (usize, usize);
const CLOSE: Call = (3, 57);
const EXIT: Call = (231, 94);
const KILL: Call = (62, 129);
const PRCTL: Call = (157, 167);
const SIGTIMEDWAIT: Call = (128, 137);
const WAIT: Call = (61, 260);

// The stack begins with the number of arguments and the pointers to them.
#[cfg(target_arch = "x86_64")]
global_asm!(".globl _start", "_start:", "mov rdi, [rsp + 16]", "call {}", sym run);
#[cfg(target_arch = "aarch64")]
global_asm!(".globl _start", "_start:", "ldr x0, [sp, 16]", "bl {}", sym run);

unsafe extern "C" fn run(mut digit: *const u8) -> ! {
    const SET_NAME: usize = 15;
    let (mut program, mut status, all) = (0, 0_i32, u64::MAX);
    // SAFETY: the argument ends with a zero byte, and each pointer given to the kernel is to a live value of the size it expects.
    unsafe {
        while *digit != 0 {
            program = program * 10 + usize::from(*digit - b'0');
            digit = digit.add(1);
        }
        call(PRCTL, [SET_NAME, c"shoal-init".as_ptr() as usize, 0, 0]);
        call(CLOSE, [0; 4]);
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

unsafe fn call(number: Call, [a, b, c, d]: [usize; 4]) -> isize {
    let result;
    // SAFETY: these are the registers of syscall(2); the caller answers for the arguments.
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
