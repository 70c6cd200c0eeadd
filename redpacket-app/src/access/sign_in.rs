//! Sign-up, sign-in by password, and recovery.
//!
//! A sign-in or recovery fails in the same way, and after the same hashing, whether the username
//! exists or not. Only a sign-up shows that a username is taken.
//!
//! A *recovery code* is a random secret with which a user can reset a forgotten password or
//! payment password, once. The client generates it, so a sign-up or recovery with a lost reply can
//! be repeated.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::{AccountId, PasswordCheck};
use redpacket_packets::{Command, Login, Refusal, SetId, UserId};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::access::session::UserSession;
use crate::access::{Access, AccessNode};
use crate::failure::{self, Failure, RequestError, after_commit, after_partial_change};
use crate::ids::derive_id;
use crate::limits::{ACCOUNT_PASSWORD_CHARS, SIGN_IN_COUNT_SLOTS, USERNAME_BYTES};
use crate::pay::payment_passwords::check_strength;

/// Scope of the attempt counters for account passwords. Payment passwords use scope 0.
const ACCOUNT_PASSWORD_SCOPE: u128 = 1;
/// The password is compared with this hash if the username does not exist. It has the parameters of
/// real hashes, so the comparison takes as long.
const UNMATCHABLE_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$\
                                AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// A request to sign up, sign in or recover. Each uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SignInForm {
    username: String,
    password: String,
    /// The name of the device, for the list of sessions.
    device: String,
    /// The displayed name of a new user.
    name: String,
    fund_fen: i64,
    recovery_code: String,
    new_recovery_code: String,
}

impl SignInForm {
    /// The user whom the form names, if that user exists. It is not authenticated.
    pub(crate) fn named_user(&self, node: &AccessNode) -> Option<UserId> {
        let username = parse_username(&self.username).ok()?;
        node.sets.find_username_locally(&username).ok().flatten()
    }
}

/// Creates a user with a wallet and a login.
///
/// Refuses: `UsernameInvalid`, `AccountPasswordWeak`, `RecoveryCodeWrong`, `UsernameTaken`,
/// `LockedOut`; as `RedPacket::register`. Errors: `Busy`.
pub(crate) async fn sign_up(
    node: &AccessNode,
    form: &SignInForm,
    address: Option<IpAddr>,
) -> Result<UserSession, Failure> {
    let username = parse_username(&form.username)?;
    check_new_password(&form.password, &username)?;
    let recovery_hash = recovery_hash(&form.recovery_code)?;
    node.check_funding(form.fund_fen, None)?;
    // A username is never freed, so everything that could refuse the user is checked first.
    Command::RegisterUser { user: UserId(0), name: form.name.clone() }.check_sizes()?;
    node.admission.check_new_user(address)?;

    let user = node.sets.claim_username(&username).await?;
    let set = node.sets.home::<Access>(user.set()).await?;

    // Until the user has a login, any sign-up completes an interrupted one. If that one has stored
    // the displayed name, it must have the same, because a user is never renamed.
    let login = set.logins.get(user).await?;
    if login.revision > 0 {
        if login.recovery_hash != recovery_hash {
            return Err(Refusal::UsernameTaken.into());
        }
        // A repeat has the same password. Otherwise the recovery code would be a second password.
        let counter = username_attempt_counter(&username);
        if !set.account_passwords.verify(counter, &login.password_hash, &form.password).await? {
            return Err(Refusal::UsernameTaken.into());
        }
    }

    // The login is written last, so an account with a login is always complete.
    let password_hash = set.account_passwords.hash(&form.password).await?;
    match set.red_packet.register(user, &form.name, form.fund_fen).await {
        Ok(()) => {}
        Err(failure) if failure == Refusal::AlreadyExists.into() => {
            return Err(Refusal::UsernameTaken.into());
        }
        Err(failure) => return Err(failure),
    }

    let session = set.logins.begin_session(user, &form.device, |login| {
        // Revision 0 means that no login is stored yet.
        if login.revision == 0 {
            login.username.clone_from(&username);
            login.password_hash = password_hash.clone();
            login.recovery_hash = recovery_hash;
        } else if login.recovery_hash != recovery_hash {
            return Err(Refusal::UsernameTaken.into());
        }
        Ok(())
    });
    session.await.map_err(after_commit)
}

/// Begins a session by password. Refuses: `UsernameInvalid`, `LockedOut`, `SignInFailed`.
pub(crate) async fn sign_in(
    node: &AccessNode,
    form: &SignInForm,
    address: Option<IpAddr>,
) -> Result<UserSession, Failure> {
    let username = parse_username(&form.username)?;
    node.admission.check_sign_in(address)?;

    let (set, user_and_login) = find_login(node, &username).await?;
    // The password is verified even for an unknown username, so that both take equally long.
    let hash = match &user_and_login {
        Some((_, login)) => login.password_hash.clone(),
        None => Bytes::from_static(UNMATCHABLE_HASH.as_bytes()),
    };
    let is_match = set
        .account_passwords
        .verify(username_attempt_counter(&username), &hash, &form.password)
        .await?;

    let user = match user_and_login {
        Some((user, _)) if is_match => user,
        _ => return Err(RequestError::SignInFailed.into()),
    };
    set.logins.begin_session(user, &form.device, |login| check_unchanged(login, &hash)).await
}

/// Replaces the password and the recovery code, removes all passkeys and ends all other sessions.
/// A repeat only begins a session.
///
/// Refuses: `UsernameInvalid`, `AccountPasswordWeak`, `RecoveryCodeWrong`, `RecoveryCodeReused`,
/// `LockedOut`.
pub(crate) async fn recover(
    node: &AccessNode,
    form: &SignInForm,
    address: Option<IpAddr>,
) -> Result<UserSession, Failure> {
    let username = parse_username(&form.username)?;
    check_new_password(&form.password, &username)?;
    let (code_hash, new_code_hash) = recovery_hashes(&form.recovery_code, &form.new_recovery_code)?;
    node.admission.check_sign_in(address)?;

    let (set, found) = find_login(node, &username).await?;
    let (user, found) = found.ok_or(RequestError::RecoveryCodeWrong)?;

    let session = if found.recovery_hash == code_hash {
        let password_hash = set.account_passwords.hash(&form.password).await?;
        let now = node.now();
        let session = set.logins.begin_session(user, &form.device, |login| {
            if login.recovery_hash == new_code_hash {
                let reason = "another attempt of this recovery came first: retry";
                return Err(Failure::NotApplied(reason.to_owned()));
            }
            if login.recovery_hash != code_hash {
                return Err(RequestError::RecoveryCodeWrong.into());
            }
            login.password_hash = password_hash.clone();
            login.recovery_hash = new_code_hash;
            login.recovered = now;
            login.passkeys.clear();
            login.sessions.clear();
            Ok(())
        });
        session.await?
    } else {
        // A repeat has the code and the password that were set. Otherwise anybody with the new code
        // alone could sign in without using it up.
        let counter = session_attempt_counter(user);
        let hash = &found.password_hash;
        if found.recovery_hash != new_code_hash
            || !set.account_passwords.verify(counter, hash, &form.password).await?
        {
            return Err(RequestError::RecoveryCodeWrong.into());
        }
        set.logins.begin_session(user, &form.device, |login| check_unchanged(login, hash)).await?
    };

    set.account_passwords.clear_attempts(username_attempt_counter(&username)).await;
    set.account_passwords.clear_attempts(session_attempt_counter(user)).await;
    Ok(session)
}

/// The set of a username, with the user and the login if they exist. The attempts on an unknown
/// username are counted in a set that its hash selects.
async fn find_login(
    node: &AccessNode,
    username: &str,
) -> Result<(Arc<Access>, Option<(UserId, Login)>), Failure> {
    let Some(user) = node.sets.find_username(username).await? else {
        let number = derive_id(&[username.as_bytes()]) % u128::from(node.sets.count().max(1));
        let set = SetId(u16::try_from(number).unwrap_or(0));
        return Ok((node.sets.home(set).await?, None));
    };

    let set = node.sets.home::<Access>(user.set()).await?;
    let login = set.logins.get(user).await?;
    // A sign-up that was interrupted has no login yet.
    if login.revision == 0 {
        return Ok((set, None));
    }
    Ok((set, Some((user, login))))
}

/// Checks the password of a signed-in user, before a change of credentials. Returns the login.
/// Refuses: `LockedOut`, `SignInFailed`.
pub(crate) async fn confirm(set: &Access, user: UserId, password: &str) -> Result<Login, Failure> {
    let login = set.logins.get(user).await?;
    let counter = session_attempt_counter(user);
    if login.password_hash.is_empty()
        || !set.account_passwords.verify(counter, &login.password_hash, password).await?
    {
        return Err(RequestError::SignInFailed.into());
    }
    Ok(login)
}

/// Changes the password, ends all sessions but `current_session`, and removes all passkeys: an
/// attacker with the old password may have added one. Refuses: as [`confirm`];
/// `AccountPasswordWeak`.
pub(crate) async fn change_password(
    set: &Access,
    user: UserId,
    current_session: Option<u128>,
    password: &str,
    new_password: &str,
) -> Result<(), Failure> {
    let confirmed = confirm(set, user, password).await?;
    check_new_password(new_password, &confirmed.username)?;
    let hash = set.account_passwords.hash(new_password).await?;

    let update = set.logins.update(user, |login, _| {
        // The new hash is already stored if an earlier attempt of this update has succeeded.
        if login.password_hash != hash {
            check_unchanged(login, &confirmed.password_hash)?;
        }
        login.password_hash = hash.clone();
        login.passkeys.clear();
        login.sessions.retain(|session| Some(session.id) == current_session);
        Ok(())
    });
    update.await?;

    set.account_passwords.clear_attempts(username_attempt_counter(&confirmed.username)).await;
    Ok(())
}

/// Replaces the recovery code. The code can reset the payment password, so the payment password is
/// required too. Refuses: `RecoveryCodeWrong`; as [`confirm`]; `PasswordNeeded`, `PasswordWrong`.
pub(crate) async fn replace_recovery_code(
    set: &Access,
    user: UserId,
    password: &str,
    pay_password: &str,
    new_code: &str,
) -> Result<(), Failure> {
    let new_code_hash = recovery_hash(new_code)?;
    let confirmed = confirm(set, user, password).await?;
    set.pay.passwords.check_if_set(user, pay_password).await?;

    let update = set.logins.update(user, |login, _| {
        check_unchanged(login, &confirmed.password_hash)?;
        login.recovery_hash = new_code_hash;
        Ok(())
    });
    update.await
}

/// Sets the payment password without the current one, and replaces the recovery code. The code is
/// used up first, so an interrupted reset cannot leave it valid. A repeat completes the reset.
///
/// Refuses: `PasswordWeak`, `PasswordCommon`, `RecoveryCodeWrong`, `RecoveryCodeReused`,
/// `LockedOut`. Errors: `Unknown` if the code may be used up.
pub(crate) async fn reset_pay_password(
    set: &Access,
    user: UserId,
    code: &str,
    new_code: &str,
    pay_password: &str,
) -> Result<(), Failure> {
    check_strength(pay_password)?;
    let (code_hash, new_code_hash) = recovery_hashes(code, new_code)?;

    let mut is_unfinished = false;
    let use_code = set.logins.update(user, |login, now| {
        if login.recovery_hash == code_hash {
            login.recovery_hash = new_code_hash;
            login.unfinished_reset = new_code_hash;
            login.recovered = now;
        } else if login.recovery_hash != new_code_hash {
            return Err(RequestError::RecoveryCodeWrong.into());
        }
        is_unfinished = login.unfinished_reset == new_code_hash;
        Ok(())
    });
    use_code.await?;

    if !is_unfinished {
        // The repeat of a complete reset has the password that was set, and changes nothing.
        return match set.pay.passwords.check(user, pay_password).await {
            Err(Failure::Refused(failure::Refusal::Request(
                RequestError::PasswordWrong | RequestError::PasswordMissing,
            ))) => Err(RequestError::RecoveryCodeWrong.into()),
            checked => checked,
        };
    }

    // Only the new code is valid now. After a refusal, the client would discard it.
    set.pay.passwords.reset(user, pay_password).await.map_err(after_partial_change)?;
    let finish = set.logins.update(user, |login, _| {
        login.unfinished_reset = [0; 32];
        Ok(())
    });
    finish.await.map_err(after_commit)
}

/// The hashes of a code and of its replacement. Refuses: `RecoveryCodeWrong`, `RecoveryCodeReused`.
fn recovery_hashes(code: &str, new_code: &str) -> Result<([u8; 32], [u8; 32]), RequestError> {
    let code_hash = recovery_hash(code)?;
    let new_code_hash = recovery_hash(new_code)?;
    if code_hash == new_code_hash {
        return Err(RequestError::RecoveryCodeReused);
    }
    Ok((code_hash, new_code_hash))
}

/// Checks that the password has not changed since it was verified. Refuses: `SignInFailed`.
pub(super) fn check_unchanged(login: &Login, verified_hash: &[u8]) -> Result<(), Failure> {
    if login.password_hash == verified_hash {
        Ok(())
    } else {
        Err(RequestError::SignInFailed.into())
    }
}

/// The attempt counter for sign-ins. It is keyed by username, so that unknown usernames are locked
/// like existing ones. These counters are stored in a fixed number of slots, and a new one may
/// evict an old one. Counters of existing usernames are evicted in the same way, so eviction does
/// not reveal whether a username exists.
fn username_attempt_counter(username: &str) -> PasswordCheck {
    let account = AccountId(derive_id(&[b"username", username.as_bytes()]));
    let slot = Some(rand::random_range(0..SIGN_IN_COUNT_SLOTS));
    PasswordCheck { account, scope: ACCOUNT_PASSWORD_SCOPE, slot }
}

/// A separate counter for signed-in users, so that failed sign-ins by others cannot lock them out.
const fn session_attempt_counter(user: UserId) -> PasswordCheck {
    PasswordCheck { account: user.account(), scope: ACCOUNT_PASSWORD_SCOPE, slot: None }
}

/// The username in lower case. Refuses: `UsernameInvalid`.
pub(crate) fn parse_username(text: &str) -> Result<String, RequestError> {
    let username = text.trim().to_ascii_lowercase();
    let is_valid = USERNAME_BYTES.contains(&username.len())
        && username.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_valid { Ok(username) } else { Err(RequestError::UsernameInvalid) }
}

/// Refuses: `AccountPasswordWeak`.
fn check_new_password(password: &str, username: &str) -> Result<(), RequestError> {
    let is_valid = ACCOUNT_PASSWORD_CHARS.contains(&password.chars().count())
        && !password.eq_ignore_ascii_case(username)
        && !password.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { Ok(()) } else { Err(RequestError::AccountPasswordWeak) }
}

/// Hashes a recovery code. A code has 128 random bits, so a fast hash is enough. Dashes and spaces
/// are ignored. Refuses: `RecoveryCodeWrong`.
fn recovery_hash(code: &str) -> Result<[u8; 32], RequestError> {
    let digits = code.to_ascii_lowercase().replace(['-', ' '], "");
    if digits.len() != 32 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(RequestError::RecoveryCodeWrong);
    }
    Ok(Sha256::digest(digits).into())
}

#[cfg(test)]
mod tests {
    use argon2::{Params, PasswordHash};

    use super::*;

    #[test]
    fn usernames_are_ascii_and_ignore_case() {
        for (text, expected) in [
            (" Ann.Li ", Some("ann.li")),
            ("13800138000", Some("13800138000")),
            ("an", None),
            ("ann li", None),
            // The first letter is Cyrillic.
            ("аnn", None),
            (&"a".repeat(33), None),
        ] {
            assert_eq!(parse_username(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn attempts_of_a_username_have_one_count_and_a_random_slot() {
        let counters = [(); 4].map(|()| username_attempt_counter("ann"));
        assert!(counters.iter().all(|counter| counter.account == counters[0].account));
        let slots = counters.map(|counter| counter.slot.expect("a username counter has a slot"));
        assert!(slots.iter().all(|slot| *slot < SIGN_IN_COUNT_SLOTS));
        assert!(slots.iter().any(|slot| *slot != slots[0]));
    }

    #[test]
    fn weak_passwords_are_refused() {
        for (password, is_valid) in [
            ("ten letters", true),
            ("too short", false),
            ("12345678901", false),
            ("Ann.Li.1988", false),
            (&"x".repeat(129), false),
        ] {
            assert_eq!(check_new_password(password, "ann.li.1988").is_ok(), is_valid, "{password}");
        }
    }

    #[test]
    fn unknown_usernames_cost_as_much_as_existing_ones() {
        let hash = PasswordHash::new(UNMATCHABLE_HASH).expect("a PHC string");
        let costs = |params: Params| (params.m_cost(), params.t_cost(), params.p_cost());
        assert_eq!(Params::try_from(&hash).map(costs), Ok(costs(Params::default())));
    }
}
