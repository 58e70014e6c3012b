//! A CPU prefetch hint for memory that the load generator is about to read.

/// Prefetches the first and the last byte of a value into the CPU cache.
#[inline]
pub fn touch<T: ?Sized>(what: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        let begin = std::ptr::from_ref(what).cast::<i8>();
        let end = begin.wrapping_add(size_of_val(what).saturating_sub(1));
        // SAFETY: a CPU prefetch has no observable effect, even for an invalid address.
        unsafe {
            _mm_prefetch::<_MM_HINT_T0>(begin);
            _mm_prefetch::<_MM_HINT_T0>(end);
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = what;
}
