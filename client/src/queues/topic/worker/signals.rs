//! Turns SIGTERM and SIGINT into a flag while a worker runs.
//!
//! A signal handler cannot be removed safely, so it stays. While no worker runs, it ends the
//! process as the signal would have.

use crate::runtime::error::Error;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::{SigId, flag, low_level};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};

const ENDING: [i32; 2] = [SIGTERM, SIGINT];

/// The number of workers that catch signals, and the flag that is set while there is none.
static WORKERS: Mutex<(usize, Option<Arc<AtomicBool>>)> = Mutex::new((0, None));

/// Catches the signals until it is dropped.
pub(super) struct Caught(Vec<SigId>);

impl Caught {
    pub(super) fn setting(stop: &Arc<AtomicBool>) -> Result<Caught, Error> {
        let failed = |error| Error::Machine { what: format!("cannot handle signals: {error}") };
        let (count, is_idle) = &mut *WORKERS.lock().unwrap_or_else(PoisonError::into_inner);
        let ids = ENDING.into_iter().map(|signal| flag::register(signal, Arc::clone(stop)));
        let ids = ids.collect::<Result<_, _>>().map_err(failed)?;
        if is_idle.is_none() {
            let is_idle = is_idle.insert(Arc::default());
            for signal in ENDING {
                flag::register_conditional_default(signal, Arc::clone(is_idle)).map_err(failed)?;
            }
        }
        *count += 1;
        is_idle.iter().for_each(|it| it.store(false, SeqCst));
        Ok(Caught(ids))
    }
}

impl Drop for Caught {
    fn drop(&mut self) {
        let (count, is_idle) = &mut *WORKERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count -= 1;
        is_idle.iter().for_each(|it| it.store(*count == 0, SeqCst));
        self.0.drain(..).for_each(|id| _ = low_level::unregister(id));
    }
}
