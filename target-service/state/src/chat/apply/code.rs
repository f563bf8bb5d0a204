//! Phone verification codes, stored on the shard that owns the phone number.

use firedrill_proto::chat::v1::{IssueCodeCommand, RequestCodeResponse};

use super::{Applier, Step, granted};
use crate::chat::{
    error::ChatError,
    keys::{Key, u64_at},
    records::{Code, Present},
    refused::Refused,
    reply::Reply,
    store, validate,
};

/// Wrong attempts allowed before a new code is required.
const TRIES_MAX: u32 = 5;

/// Expired codes removed per issued code. More than one, so that the table can shrink.
const EXPIRED_PER_CODE: usize = 4;

/// The offset of the phone number in a code-by-time key.
const PHONE_AT: usize = 9;

impl Applier<'_> {
    /// Stores a code that was sent to a phone, replacing the previous one.
    pub(super) fn issue_code(&mut self, command: &IssueCodeCommand) -> Step<Reply> {
        let phone = granted!(validate::sign_up(&command.phone, self.meta.shard, self.meta.shards));
        granted!(validate::code(&command.code));
        self.remove_expired_codes(command.monotonic_ms)?;
        self.remove_code(&phone)?;
        let now = self.meta.time_ms;
        let record = Code {
            code: command.code.clone(),
            issued_ms: now,
            tries: 0,
            monotonic_ms: if self.is_v2() { command.monotonic_ms } else { 0 },
        };
        store::put(self.table, &Key::code(&phone), &record)?;
        store::put(self.table, &Key::code_by_time(now, &phone), &Present {})?;
        Ok(Ok(Reply::CodeIssued(RequestCodeResponse {
            code: record.code,
            valid_ms: self.settings.code_ms,
        })))
    }

    /// Checks `code` against the one sent to `phone`. A code can be reused until it expires, so a retried sign-up gets
    /// the same reply. Wrong attempts are counted; this is the only rejection that changes the state.
    pub(super) fn check_code(&mut self, phone: &str, code: &str, monotonic_ms: u64) -> Step<()> {
        let key = Key::code(phone);
        let Some(mut record) = store::get::<Code>(self.table, &key)? else {
            return Ok(Err(Refused::WrongCode));
        };
        if self.is_expired(&record, monotonic_ms) || record.tries >= TRIES_MAX {
            return Ok(Err(Refused::WrongCode));
        }
        if record.code == code {
            return Ok(Ok(()));
        }
        record.tries += 1;
        store::put(self.table, &key, &record)?;
        Ok(Err(Refused::WrongCode))
    }

    /// Returns whether a code has expired, given the proposer's own time `monotonic_ms`.
    ///
    /// Log time decides, but while it catches up with the wall clock, ten minutes of it pass in ten seconds, so the
    /// proposers' time must agree. That time can differ between nodes by days, so it counts only while log time could
    /// still be ahead.
    fn is_expired(&self, code: &Code, monotonic_ms: u64) -> bool {
        let lifetime = self.settings.code_ms;
        let by_log = self.meta.time_ms.saturating_sub(code.issued_ms);
        let upper_bound = lifetime.saturating_mul(validate::LOG_PACE_MAX.into());
        let by_proposers = monotonic_ms.saturating_sub(code.monotonic_ms);
        by_log > lifetime && (!self.is_v2() || by_proposers > lifetime || by_log > upper_bound)
    }

    fn remove_code(&mut self, phone: &str) -> Result<(), ChatError> {
        let key = Key::code(phone);
        if let Some(before) = store::get::<Code>(self.table, &key)? {
            store::remove(self.table, &key)?;
            store::remove(self.table, &Key::code_by_time(before.issued_ms, phone))?;
        }
        Ok(())
    }

    fn remove_expired_codes(&mut self, monotonic_ms: u64) -> Result<(), ChatError> {
        let Some(until) = self.meta.time_ms.checked_sub(self.settings.code_ms + 1) else {
            return Ok(());
        };
        let old = store::scan::<Present>(self.table, &Key::codes_until(until), EXPIRED_PER_CODE, usize::MAX)?;
        for (by_time, _) in old {
            let phone = by_time
                .get(PHONE_AT..)
                .and_then(|phone| std::str::from_utf8(phone).ok());
            let (Some(phone), Some(_)) = (phone, u64_at(&by_time, 1)) else {
                return Err(store::corrupt(&by_time, "not a phone number"));
            };
            let code: Option<Code> = store::get(self.table, &Key::code(phone))?;
            if code.is_some_and(|code| self.is_expired(&code, monotonic_ms)) {
                self.remove_code(phone)?;
            }
        }
        Ok(())
    }
}
