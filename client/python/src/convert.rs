//! Conversions of arguments, results and errors.

use client::{Detail, Error};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyString};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

/// The longest accepted duration, about 136 years. Longer durations are clamped to this, so that
/// sums of durations cannot overflow.
const SECONDS_MAX: f64 = u32::MAX as f64;

/// Maps class names to the exception classes of `tercet.errors`, and error codes to the subclasses
/// of `Refused`.
static CLASSES: OnceLock<BTreeMap<String, Py<PyAny>>> = OnceLock::new();

/// A name or value: `bytes`, `bytearray`, or `str` as UTF-8.
pub struct Data<'a>(pub Cow<'a, [u8]>);

/// A duration, which Python code passes as a number of seconds or as a `timedelta`.
#[derive(Clone, Copy)]
pub struct Seconds(pub Duration);

/// An integer argument. A value outside the range of `T` raises `InvalidArgument`.
#[derive(Clone, Copy)]
pub struct Integer<T>(pub T);

/// A wrapper that converts its value to Python `bytes`.
pub struct Binary<T>(pub T);

/// A name that is converted to a Python `str`. Bytes that are not UTF-8 become surrogates, which
/// [`Data`] converts back.
pub struct Text<T>(pub T);

/// The results of a bulk call. They convert to a list, or raise `BulkError` if any is an error.
pub struct Results<T>(Vec<Result<T, Error>>);

impl<'a> FromPyObject<'a, '_> for Data<'a> {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, '_, PyAny>) -> PyResult<Data<'a>> {
        if object.is_instance_of::<PyBytes>() || object.is_instance_of::<PyByteArray>() {
            return object.extract().map(Data);
        }
        if !object.is_instance_of::<PyString>() {
            let got = object.get_type().name()?;
            return Err(PyTypeError::new_err(format!("expected str or bytes; got {got}")));
        }

        if let Ok(text) = object.extract::<&str>() {
            return Ok(Data(Cow::Borrowed(text.as_bytes())));
        }

        // The string contains surrogates, with which `Text` represents bytes that are not UTF-8.
        let encoded = object.call_method1("encode", ("utf-8", "surrogateescape"))?;
        Ok(Data(Cow::Owned(encoded.extract()?)))
    }
}

impl AsRef<[u8]> for Data<'_> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Seconds> {
        let seconds = match object.extract::<f64>() {
            Ok(seconds) => seconds,
            Err(why) => object.call_method0("total_seconds").map_err(|_| why)?.extract()?,
        };

        if seconds >= 0.0 {
            return Ok(Seconds(Duration::from_secs_f64(seconds.min(SECONDS_MAX))));
        }
        Err(error("InvalidArgument", &format!("a duration must be at least 0 s; got {seconds}")))
    }
}

macro_rules! extract_integers {
    ($($type:ty),*) => {$(
        impl FromPyObject<'_, '_> for Integer<$type> {
            type Error = PyErr;

            fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
                object.extract().map(Integer).map_err(|why: PyErr| {
                    if !why.is_instance_of::<PyOverflowError>(object.py()) {
                        return why;
                    }

                    let min = <$type>::MIN;
                    let max = <$type>::MAX;
                    let text = format!("expected an integer from {min} to {max}; got {}", &*object);
                    error("InvalidArgument", &text)
                })
            }
        }
    )*};
}

extract_integers!(u8, u32, u64, usize, i64);

impl<'py, T: AsRef<[u8]>> IntoPyObject<'py> for Binary<T> {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = !;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(PyBytes::new(py, self.0.as_ref()))
    }
}

impl<'py, T: AsRef<[u8]>> IntoPyObject<'py> for Text<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        PyBytes::new(py, self.0.as_ref()).call_method1("decode", ("utf-8", "surrogateescape"))
    }
}

impl<T> Results<T> {
    /// Applies `convert` to each result that is no error.
    pub fn of<U>(results: Vec<Result<U, Error>>, convert: impl Fn(U) -> T) -> Results<T> {
        Results(results.into_iter().map(|it| it.map(&convert)).collect())
    }
}

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for Results<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let mut errors = self.0.iter().filter_map(|it| it.as_ref().err());
        let text = errors.next().map(|first| {
            let failed = 1 + errors.count();
            let all = self.0.len();
            format!("{failed} of {all} items failed; see `results`. The first: {first}")
        });

        let items = self.0.into_iter().map(|result| match result {
            Ok(value) => value.into_py_any(py),
            Err(error) => failure(error).into_py_any(py),
        });
        let list = items.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)?;
        let Some(text) = text else { return Ok(list) };

        let raised = error("BulkError", &text);
        raised.value(py).setattr("results", list)?;
        Err(raised)
    }
}

/// Returns an exception of the named class of `tercet.errors`.
pub fn error(class: &str, text: &str) -> PyErr {
    create(class, text, None, None)
}

/// Converts a client error into a Python exception.
pub fn failure(error: Error) -> PyErr {
    let class = match error {
        Error::Refused { .. } => "Refused",
        Error::Deadline { .. } => "DeadlineExceeded",
        Error::OutcomeUnknown { .. } => "OutcomeUnknown",
        Error::SessionLost { .. } => "SessionLost",
        Error::Connect { .. } => "ConnectError",
        Error::Invalid { .. } => "InvalidArgument",
        Error::TooManyCalls { .. } => "TooManyCalls",
        Error::Closed { .. } => "Closed",
        _ => "TercetError",
    };

    let version = match error.detail() {
        Some(Detail::Version(version) | Detail::InBatch { version, .. }) => Some(*version),
        _ => None,
    };
    let code = error.code().map(|code| code.slug());
    create(class, &error.to_string(), code, version.filter(|version| *version > 0))
}

/// Like [`failure`], for an operation on a lock guard. A lost session or a closed client is
/// reported as `LockLost`.
pub fn lock_failure(error: Error) -> PyErr {
    match error {
        Error::SessionLost { .. } | Error::Closed { .. } => {
            create("LockLost", &error.to_string(), error.code().map(|code| code.slug()), None)
        }
        error => failure(error),
    }
}

/// Caches the exception classes of `tercet.errors` in `CLASSES`, so that raising an exception later
/// needs no Python import.
pub fn load_classes(py: Python<'_>) -> PyResult<()> {
    let classes = py.import("tercet.errors")?.getattr("_CLASSES")?.extract()?;
    CLASSES.get_or_init(|| classes);
    Ok(())
}

fn create(name: &str, text: &str, code: Option<&str>, version: Option<u64>) -> PyErr {
    let classes = CLASSES.get().expect("the module is initialized");
    let refusal = code.filter(|_| name == "Refused").and_then(|code| classes.get(code));
    let class = refusal.unwrap_or(&classes[name]);

    let created = Python::attach(|py| -> PyResult<PyErr> {
        let error = class.bind(py).call1((text,))?;
        error.setattr("code", code)?;
        if error.hasattr("version")? {
            error.setattr("version", version)?;
        }
        Ok(PyErr::from_value(error))
    });
    created.unwrap_or_else(|error| error)
}
