//! CRC-32C, the checksum of every frame and file.
//!
//! Most frames have 60 to 300 bytes. At that size the `crc32c` and `crc-fast` crates take two to
//! three times as long as a plain loop over the CPU's instruction, so x86-64 has its own code here.
//! Other CPUs use the `crc32c` crate.
//!
//! A CRC is linear, so a part whose checksum is known need not be read again for the checksum of
//! the whole.

/// Calls a function of [`x86`] if the CPU supports it, and otherwise evaluates `$portable`.
macro_rules! dispatch {
    ($function:ident($($argument:ident),*), $portable:expr) => {{
        #[cfg(target_arch = "x86_64")]
        if x86::is_supported() {
            // SAFETY: the function is safe code, and needs only the CPU features that were just
            // detected.
            return unsafe { x86::$function($($argument),*) };
        }
        $portable
    }};
}

/// Returns the checksum of `bytes`.
///
/// ```
/// assert_eq!(wire::crc::sum(b"123456789"), 0xe306_9283);
/// ```
#[inline]
pub fn sum(bytes: &[u8]) -> u32 {
    append(0, bytes)
}

/// Continues the checksum `sum` over `bytes`.
#[inline]
pub fn append(sum: u32, bytes: &[u8]) -> u32 {
    dispatch!(append(sum, bytes), crc32c::crc32c_append(sum, bytes))
}

/// Like [`append`], but faster, for `bytes` whose own checksum is `known`.
#[inline]
pub fn append_known(sum: u32, bytes: &[u8], known: u32) -> u32 {
    shift(sum, bytes.len()).map_or_else(|| append(sum, bytes), |sum| sum ^ known)
}

/// Like [`append`], but faster, for bytes that are all zero.
#[inline]
pub fn append_zeros(sum: u32, zeros: &[u8]) -> u32 {
    shift(!sum, zeros.len()).map_or_else(|| append(sum, zeros), |state| !state)
}

/// Advances a CRC register over `bytes` zeros, if the CPU can do that in constant time.
#[inline]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables))]
fn shift(state: u32, bytes: usize) -> Option<u32> {
    dispatch!(shift(state, bytes), None)
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use crate::bytes::{u16_at, u32_at, u64_at};
    use core::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64,
        _mm_cvtsi64_si128, _mm_cvtsi128_si64,
    };

    cpufeatures::new!(features, "sse4.2", "pclmulqdq");

    /// The Castagnoli polynomial. In all polynomials here, the highest bit is the coefficient of
    /// x^0.
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    const ONE: u32 = 1 << 31;
    /// The CRC instruction takes three cycles, and one can start in each cycle. So long inputs run
    /// in three lanes of this size.
    const LANE_BYTES: usize = 128;
    /// `FACTORS[place][digit]` advances a register over `digit * 256^place` bytes.
    static FACTORS: [[u32; 256]; 3] = factors();

    #[inline]
    pub fn is_supported() -> bool {
        features::get()
    }

    /// Extends the CRC-32C checksum `sum` over `bytes`, in pieces of decreasing size.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub fn append(sum: u32, mut bytes: &[u8]) -> u32 {
        // A checksum is the complement of the CRC register.
        let mut state = !sum;

        // Long inputs run in three parallel lanes, which hides the latency of the instruction.
        if bytes.len() >= 3 * LANE_BYTES {
            let (blocks, rest) = bytes.as_chunks();
            state = in_lanes(state, blocks);
            bytes = rest;
        }

        while let Some((first, rest)) = bytes.split_first_chunk::<64>() {
            state = in_words(state, first);
            bytes = rest;
        }
        if bytes.is_empty() {
            return !state;
        }

        // Fewer than 64 bytes remain, so each smaller power of two is needed at most once.
        if let Some((first, rest)) = bytes.split_first_chunk::<32>() {
            state = in_words(state, first);
            bytes = rest;
        }
        if let Some((first, rest)) = bytes.split_first_chunk::<16>() {
            state = in_words(state, first);
            bytes = rest;
        }
        if let Some((first, rest)) = bytes.split_first_chunk::<8>() {
            state = in_words(state, first);
            bytes = rest;
        }
        if let Some((first, rest)) = bytes.split_first_chunk::<4>() {
            state = _mm_crc32_u32(state, u32_at(first, 0));
            bytes = rest;
        }
        if let Some((first, rest)) = bytes.split_first_chunk::<2>() {
            state = _mm_crc32_u16(state, u16_at(first, 0));
            bytes = rest;
        }
        if let Some(last) = bytes.first() {
            state = _mm_crc32_u8(state, *last);
        }
        !state
    }

    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn in_words<const N: usize>(state: u32, bytes: &[u8; N]) -> u32 {
        let mut state = u64::from(state);
        for word in 0..N / 8 {
            state = _mm_crc32_u64(state, u64_at(bytes, 8 * word));
        }
        state as u32
    }

    #[inline(never)]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn in_lanes(mut state: u32, blocks: &[[u8; 3 * LANE_BYTES]]) -> u32 {
        for block in blocks {
            let mut first = u64::from(state);
            let mut second = 0;
            let mut third = 0;
            for word in 0..LANE_BYTES / 8 {
                first = _mm_crc32_u64(first, u64_at(block, 8 * word));
                second = _mm_crc32_u64(second, u64_at(block, LANE_BYTES + 8 * word));
                third = _mm_crc32_u64(third, u64_at(block, 2 * LANE_BYTES + 8 * word));
            }

            state = scale(first as u32, FACTORS[1][2 * LANE_BYTES / 256])
                ^ scale(second as u32, FACTORS[0][LANE_BYTES])
                ^ third as u32;
        }
        state
    }

    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub fn shift(state: u32, bytes: usize) -> Option<u32> {
        let state = scale(state, *FACTORS[2].get(bytes >> 16)?);
        let state = scale(state, FACTORS[1][(bytes >> 8) % 256]);
        Some(scale(state, FACTORS[0][bytes % 256]))
    }

    /// Returns `state * factor * x^33`.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn scale(state: u32, factor: u32) -> u32 {
        let product = _mm_clmulepi64_si128(
            _mm_cvtsi64_si128(state.into()),
            _mm_cvtsi64_si128(factor.into()),
            0,
        );
        _mm_crc32_u64(0, _mm_cvtsi128_si64(product).cast_unsigned()) as u32
    }

    /// The factor for `n` bytes is `x^(8n - 33)`.
    const fn factors() -> [[u32; 256]; 3] {
        let inverse_of_x = POLYNOMIAL << 1 | 1;
        let mut table = [[power(inverse_of_x, 33); 256]; 3];
        let mut step = ONE >> 8;
        let mut place = 0;

        while place < table.len() {
            let mut digit = 1;
            while digit < 256 {
                table[place][digit] = multiply(table[place][digit - 1], step);
                digit += 1;
            }
            step = power(step, 256);
            place += 1;
        }
        table
    }

    const fn power(base: u32, mut exponent: u32) -> u32 {
        let mut result = ONE;
        while exponent > 0 {
            result = multiply(result, base);
            exponent -= 1;
        }
        result
    }

    const fn multiply(mut left: u32, mut right: u32) -> u32 {
        let mut product = 0;
        while left != 0 {
            product ^= (left >> 31) * right;
            left <<= 1;
            right = (right >> 1) ^ ((right & 1) * POLYNOMIAL);
        }
        product
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn every_length_agrees_with_the_crc32c_crate() {
        let mut random = Random::new(1);
        let data = Vec::from_iter((0..4_099).map(|_| random.draw() as u8)).repeat(4_200);
        let zeros = vec![0; data.len()];
        for length in (0..1_300).chain([65_535, 65_536, 1_234_567, (1 << 24) - 1, 1 << 24]) {
            let (before, bytes) = (random.draw() as u32, &data[length % 9..][..length]);
            let expected = crc32c::crc32c_append(before, bytes);
            assert_eq!(append(before, bytes), expected, "{length}");
            assert_eq!(append_known(before, bytes, crc32c::crc32c(bytes)), expected, "{length}");
            let zeros = &zeros[..length];
            assert_eq!(
                append_zeros(before, zeros),
                crc32c::crc32c_append(before, zeros),
                "{length}"
            );
        }
    }
}
