//! The macro with which a state machine defines its refusals.

/// Defines an enum of refusals from a table of name, number and text. Its layout is the number as a
/// `u16`, and it is displayed as the text.
#[macro_export]
macro_rules! refusals {
    (
        $(#[$enum_doc:meta])* pub enum $refusal:ident;
        $($(#[$doc:meta])* $name:ident = $number:tt, $text:literal;)+
    ) => {
        $(#[$enum_doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::bilrost::Enumeration)]
        #[repr(u16)]
        pub enum $refusal {
            $(#[doc = $text] $(#[$doc])* $name = $number,)+
        }

        ::bilrost::empty_state_via_for_overwrite!($refusal);

        impl $refusal {
            /// All refusals in the order of their numbers.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// The number of the refusal.
            #[must_use]
            pub const fn number(self) -> u16 {
                self as u16
            }

            /// The refusal with this number.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)+
                    _ => None,
                }
            }
        }

        impl ::core::fmt::Display for $refusal {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.write_str(match self {
                    $(Self::$name => $text,)+
                })
            }
        }

        impl $crate::Layout for $refusal {
            fn encode(&self, out: &mut $crate::Writer) {
                out.u16(self.number());
            }

            fn decode(input: &mut $crate::Reader) -> Result<Self, $crate::DecodeError> {
                Self::from_number(input.u16()?).ok_or($crate::DecodeError::Invalid("refusal"))
            }
        }
    };
}
