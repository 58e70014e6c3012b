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

static WORKERS: Mutex<Workers> = Mutex::new(Workers { count: 0, is_idle: None });

/// The workers of this process that catch signals.
struct Workers {
    count: usize,
    /// The flag that is set while `count` is 0. The first worker creates it.
    is_idle: Option<Arc<AtomicBool>>,
}

/// Catches the signals until it is dropped.
pub(super) struct Caught(Vec<SigId>);

impl Caught {
    pub(super) fn setting(stop: &Arc<AtomicBool>) -> Result<Caught, Error> {
        let failed = |error| Error::Machine { what: format!("cannot handle signals: {error}") };
        let Workers { count, is_idle } =
            &mut *WORKERS.lock().unwrap_or_else(PoisonError::into_inner);
        let ids = ENDING.into_iter().map(|signal| flag::register(signal, Arc::clone(stop)));
        let ids = ids.collect::<Result<_, _>>().map_err(failed)?;

        if is_idle.is_none() {
            let is_idle = is_idle.insert(Arc::default());
            for signal in ENDING {
                flag::register_conditional_default(signal, Arc::clone(is_idle)).map_err(failed)?;
            }
        }

        *count += 1;
        if let Some(is_idle) = is_idle {
            is_idle.store(false, SeqCst);
        }
        Ok(Caught(ids))
    }
}

impl Drop for Caught {
    fn drop(&mut self) {
        let Workers { count, is_idle } =
            &mut *WORKERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count -= 1;
        if let Some(is_idle) = is_idle {
            is_idle.store(*count == 0, SeqCst);
        }

        for id in self.0.drain(..) {
            low_level::unregister(id);
        }
    }
}
