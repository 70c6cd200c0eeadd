//! Bytes as hexadecimal text.

/// Encodes bytes in hex.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes hex. Returns `None` unless the text consists of pairs of hex digits.
#[must_use]
pub fn from_hex(hex: &str) -> Option<Vec<u8>> {
    if !hex.len().is_multiple_of(2) || !hex.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }

    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_needs_pairs_of_digits() {
        assert_eq!(from_hex("00ff"), Some(vec![0, 255]));
        assert_eq!(from_hex(&to_hex(&[1, 171])), Some(vec![1, 171]));
        for bad in ["0", "0g", "zz", "é", "+1"] {
            assert_eq!(from_hex(bad), None, "{bad}");
        }
    }
}
