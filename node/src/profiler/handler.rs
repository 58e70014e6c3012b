//! The handler of `SIGPROF`, which follows the interrupted thread's frame pointers.
//!
//! # Invariants
//! - The handler never allocates, waits for a lock or panics, and it preserves `errno`.
//! - It never dereferences a frame pointer, because code without frame pointers leaves any value in
//!   that register. It reads through `/proc/self/mem`, where a bad address is only an error.
//! - It stays installed after a profile, because a late `SIGPROF` would otherwise end the process.

use crossbeam::queue::ArrayQueue;
use std::ffi::{CStr, c_int, c_void};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, PoisonError, RwLock};

/// The maximum depth of a sampled stack. A deeper stack loses its outermost frames.
const FRAMES_MAX: usize = 128;
/// The size of a thread's name in Linux, including the final NUL.
const NAME_BYTES: usize = 16;
/// The bits of a return address that address memory. Arm's pointer authentication uses the others.
const ADDRESS_MASK: u64 = (1 << 48) - 1;

/// The sink of the running profile. A handler holds the read lock while it uses the sink, so the
/// sink's file is never closed under a handler.
static SINK: RwLock<Option<Arc<Sink>>> = RwLock::new(None);

/// One thread's call stack at one moment.
pub struct Sample {
    thread: [u8; NAME_BYTES],
    periods: u32,
    depth: usize,
    frames: [u64; FRAMES_MAX],
}

/// The resources that the handler uses during one profile.
pub struct Sink {
    /// `/proc/self/mem`.
    pub memory: File,
    pub samples: ArrayQueue<Sample>,
}

/// The start of a `siginfo_t` from a POSIX timer. `libc` has no accessor for the overrun count.
#[repr(C)]
struct TimerInfo {
    _signal: c_int,
    _errno: c_int,
    code: c_int,
    _alignment: [usize; 0],
    _timer: c_int,
    overruns: c_int,
}

/// The registers from which a stack walk starts.
struct Registers {
    instruction: u64,
    frame: u64,
}

impl Sample {
    /// The thread's name.
    pub fn thread(&self) -> &[u8] {
        CStr::from_bytes_until_nul(&self.thread).map_or(&self.thread[..], CStr::to_bytes)
    }

    /// The number of sampling periods that this sample represents. It exceeds 1 if the kernel's
    /// tick is longer than the period, or the thread was in a long system call.
    pub fn periods(&self) -> u32 {
        self.periods
    }

    /// An address within each function on the stack, innermost first. The addresses after a
    /// function without frame pointers may be arbitrary.
    pub fn frames(&self) -> &[u64] {
        &self.frames[..self.depth]
    }
}

/// Installs the handler, and directs its samples to `sink`. Fails if another sink is attached.
pub fn attach(sink: Arc<Sink>) -> io::Result<()> {
    // SAFETY: all zeros is a valid `sigaction` with an empty mask, and `on_signal` has the
    // signature that `SA_SIGINFO` requires.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &raw const action, std::ptr::null_mut())
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }

    let mut attached = SINK.write().unwrap_or_else(PoisonError::into_inner);
    if attached.is_some() {
        return Err(io::Error::other("another profile is running"));
    }
    *attached = Some(sink);
    Ok(())
}

/// Waits for the running handlers to return, and makes the later ones do nothing.
pub fn detach() {
    *SINK.write().unwrap_or_else(PoisonError::into_inner) = None;
}

extern "C" fn on_signal(_: c_int, info: *const TimerInfo, context: *const c_void) {
    // SAFETY: the kernel passes a `siginfo_t` and a `ucontext_t` that live until the handler
    // returns. `TimerInfo` is a prefix of the former, and has only integers.
    let (info, context) = unsafe { (&*info, &*context.cast::<libc::ucontext_t>()) };
    if info.code != libc::SI_TIMER {
        return;
    }

    // SAFETY: the call returns the address of this thread's `errno`, which is always valid.
    let errno = unsafe { *libc::__errno_location() };

    if let Ok(attached) = SINK.try_read()
        && let Some(sink) = &*attached
    {
        let periods = info.overruns.unsigned_abs().saturating_add(1);
        let sample = take_sample(&sink.memory, &Registers::of(context), periods);
        let _dropped_if_full = sink.samples.push(sample);
    }

    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}

fn take_sample(memory: &File, registers: &Registers, periods: u32) -> Sample {
    let mut sample = Sample { thread: [0; NAME_BYTES], periods, depth: 1, frames: [0; FRAMES_MAX] };
    // SAFETY: the call writes at most `NAME_BYTES` bytes.
    unsafe { libc::prctl(libc::PR_GET_NAME, sample.thread.as_mut_ptr()) };
    sample.frames[0] = registers.instruction;

    let mut frame = registers.frame;
    for slot in &mut sample.frames[1..] {
        // A frame record contains the caller's frame pointer, and then the return address.
        let mut record = [[0; 8]; 2];
        if memory.read_exact_at(record.as_flattened_mut(), frame).is_err() {
            break;
        }
        let [caller_frame, return_address] = record.map(u64::from_ne_bytes);

        // After a call that never returns, the return address may be in the next function.
        *slot = (return_address & ADDRESS_MASK).saturating_sub(1);
        sample.depth += 1;

        // Stacks grow downwards, so a caller's frame has a higher address.
        if caller_frame <= frame {
            break;
        }
        frame = caller_frame;
    }
    sample
}

impl Registers {
    #[cfg(target_arch = "x86_64")]
    fn of(context: &libc::ucontext_t) -> Registers {
        let register = |index: c_int| context.uc_mcontext.gregs[index as usize].cast_unsigned();
        Registers { instruction: register(libc::REG_RIP), frame: register(libc::REG_RBP) }
    }

    #[cfg(target_arch = "aarch64")]
    fn of(context: &libc::ucontext_t) -> Registers {
        Registers { instruction: context.uc_mcontext.pc, frame: context.uc_mcontext.regs[29] }
    }

    /// On other architectures a profile has only the CPU time of each thread.
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    fn of(_: &libc::ucontext_t) -> Registers {
        Registers { instruction: 0, frame: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames_from(frame: u64) -> Vec<u64> {
        let memory = File::open("/proc/self/mem").unwrap();
        take_sample(&memory, &Registers { instruction: 7, frame }, 1).frames().to_vec()
    }

    #[test]
    fn an_invalid_frame_pointer_ends_the_stack() {
        for frame in [0, 1, 1 << 47, u64::MAX - 7, u64::MAX] {
            assert_eq!(frames_from(frame), [7]);
        }
    }

    #[test]
    fn a_cycle_of_frames_ends_the_stack_and_a_deep_stack_is_truncated() {
        let mut records = vec![[0_u64; 2]; 2 * FRAMES_MAX];
        let first = records.as_ptr().expose_provenance() as u64;
        for (index, record) in (1..).zip(&mut records) {
            *record = [first + 16 * index, 101];
        }
        std::hint::black_box(&mut records);
        assert_eq!(frames_from(first).len(), FRAMES_MAX);

        records[1][0] = first;
        std::hint::black_box(&mut records);
        assert_eq!(frames_from(first), [7, 100, 100]);
    }
}
