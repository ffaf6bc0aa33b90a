//! Commands that add to the number in a string or in a field of a hash.
//!
//! An addition takes the turn of its key, so each client gets another sum. It is stored in counters,
//! so the additions of both sides of a partition count.

use crate::Keyspace;
use crate::Scope;
use crate::atomicity::claims::Purpose;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::layout::counters;
use crate::layout::number::Number;
use crate::layout::record::{VALUE, field_register, read_field, write_field};
use crate::meaning::entry::Entry;
use crate::scope::command::TurnPolicy;
use crate::types::{Condition, Expiry, Key, Kind};

/// What is added. It decides which values count as numbers.
#[derive(Clone, Copy)]
enum Amount {
    Integer(i64),
    Decimal(Number),
}

impl Amount {
    fn number(self) -> Number {
        match self {
            Self::Integer(integer) => integer.into(),
            Self::Decimal(number) => number,
        }
    }

    fn added_to(self, value: Option<&[u8]>) -> Result<Number> {
        let value = value.unwrap_or(b"0");
        let sum = match self {
            Self::Integer(_) => {
                let held = Number::parse_integer(value).ok_or(KeyspaceError::NotAnInteger)?;
                held.checked_add(self.number()).filter(|sum| sum.to_integer().is_some())
            }
            Self::Decimal(number) => {
                Number::parse(value).ok_or(KeyspaceError::NotAFloat)?.checked_add(number)
            }
        };
        sum.ok_or(KeyspaceError::Overflow)
    }
}

impl<H: Host> Keyspace<H> {
    /// Adds to a string, or to the `field` of a hash, and returns the sum. What does not exist
    /// counts as 0. Only [`KeyspaceError::Uncertain`] leaves open whether the amount was added.
    pub async fn add_integer(
        &self,
        key: Key<'_>,
        field: Option<&[u8]>,
        amount: i64,
    ) -> Result<i64> {
        let sum = self.add_in_turn(key, field, Amount::Integer(amount)).await?;
        sum.to_integer().ok_or(KeyspaceError::Overflow)
    }

    /// Like [`add_integer`](Self::add_integer), for numbers with a fraction. The amount and the sum
    /// are text.
    pub async fn add_decimal(
        &self,
        key: Key<'_>,
        field: Option<&[u8]>,
        amount: &[u8],
    ) -> Result<Vec<u8>> {
        let amount = Amount::Decimal(Number::parse(amount).ok_or(KeyspaceError::NotAFloat)?);
        Ok(self.add_in_turn(key, field, amount).await?.to_string().into_bytes())
    }

    async fn add_in_turn(
        &self,
        key: Key<'_>,
        field: Option<&[u8]>,
        amount: Amount,
    ) -> Result<Number> {
        // A counter that a client has just found must not expire during the wait for the turn. The
        // addition would create it anew, without an expiry.
        let keys = self.with_scope(Scope { now: Some(self.now()), ..self.scope.clone() });
        let mut claim = keys.claim(key).stopping_writes();
        claim.waits_if(true).await?;
        loop {
            let entry = claim.entry(Purpose::Write).await?;
            let value = value_of(&entry, field)?;
            let sum = amount.added_to(value.as_deref())?;
            if entry.is_write_blocked {
                return Ok(sum);
            }
            let attempt =
                self.add_to_counters(key, &entry, field, value.is_some(), amount.number()).await;
            if attempt == Err(KeyspaceError::Overflow) {
                return Box::pin(self.write_sum(key, field, sum)).await.map(|()| sum);
            }
            if claim.is_written(attempt).await? {
                return Ok(sum);
            }
        }
    }

    async fn add_to_counters(
        &self,
        key: Key<'_>,
        entry: &Entry,
        field: Option<&[u8]>,
        exists: bool,
        amount: Number,
    ) -> Result<Attempt> {
        let register = field.map_or(VALUE, field_register);
        let record = entry.record_to_add_to(&register);
        let mut edits = counters::add(record, &register, amount).ok_or(KeyspaceError::Overflow)?;
        let Some(field) = field else {
            // A new string gets no value, so a concurrent `SET` counts as the earlier command.
            return self.add((key, Kind::String), entry, record, edits).await;
        };
        if !exists {
            edits.push(write_field(field, b"0"));
            self.check_growth(entry, &entry.registers()?, &edits[edits.len() - 1..])?;
            // An earlier removal of the field may have left counters that it had not seen.
            Box::pin(self.remove_fields(entry, &[register])).await?;
        }
        self.add((key, Kind::Hash), entry, record, edits).await
    }

    /// Writes the sum as a plain value, which empties the counters. They overflow after amounts of
    /// about 2^63 in total. Like any write, this replaces concurrent additions.
    async fn write_sum(&self, key: Key<'_>, field: Option<&[u8]>, sum: Number) -> Result<()> {
        let sum = sum.to_string().into_bytes();
        // This command has its turn already.
        let turns = if self.command().is_some() { TurnPolicy::Held } else { TurnPolicy::None };
        let keys = self.with_scope(Scope { turns, ..self.scope.clone() });
        let written = match field {
            Some(field) => keys.hash_set(key, &[(field, &sum)]).await.map(drop),
            None => keys.set(key, &sum, Expiry::Keep, Condition::Always).await.map(drop),
        };
        match written {
            Err(KeyspaceError::Unavailable) => Err(KeyspaceError::Uncertain),
            written => written,
        }
    }
}

fn value_of(entry: &Entry, field: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
    let Some(field) = field else { return Ok(entry.string()?.map(<[u8]>::to_vec)) };
    let registers = entry.registers()?;
    let register = registers.get_key_value(&field_register(field));
    Ok(register.and_then(|(name, it)| read_field(name, it)).map(|(_, value)| value.to_vec()))
}
