//! Amounts of money as operators write and read them.

use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive as _;
use tercet_cli::output::Record;

/// A yuan has 100 fen.
const YUAN_DECIMALS: u32 = 2;

/// Adds amounts to a [`Record`].
pub(crate) trait WithMoney {
    /// JSON has the amount in fen, and tables in yuan.
    fn with_money(self, name: &'static str, fen: i64) -> Self;
}

impl WithMoney for Record {
    fn with_money(self, name: &'static str, fen: i64) -> Self {
        self.with_text(name, fen, format_yuan(fen))
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write an amount in yuan, such as 12.34")]
pub(crate) struct InvalidAmount;

/// Parses an amount in yuan, such as `12.34`. Returns it in fen. A sign, or a fraction of a fen, is
/// invalid.
pub(crate) fn yuan(text: &str) -> Result<i64, InvalidAmount> {
    let Ok(yuan) = Decimal::from_str_exact(text) else { return Err(InvalidAmount) };
    if !text.starts_with(char::is_numeric) || yuan.scale() > YUAN_DECIMALS {
        return Err(InvalidAmount);
    }

    let fen = yuan.checked_mul(Decimal::ONE_HUNDRED).ok_or(InvalidAmount)?;
    fen.to_i64().ok_or(InvalidAmount)
}

/// Formats an amount of fen as yuan, such as `12.34`.
fn format_yuan(fen: i64) -> String {
    Decimal::new(fen, YUAN_DECIMALS).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn money_is_written_in_yuan() {
        for (text, fen) in [("0", 0), ("12", 1200), ("12.3", 1230), ("12.34", 1234), ("0.01", 1)] {
            assert_eq!(yuan(text), Ok(fen), "{text}");
        }
        for text in ["", ".5", "-1", "1.234", "1,00", "99999999999999999999"] {
            assert!(yuan(text).is_err(), "{text:?}");
        }
        for (fen, text) in [(0, "0.00"), (-5, "-0.05"), (123_456, "1234.56")] {
            assert_eq!(format_yuan(fen), text);
        }
    }
}
