"""django-cacheops, which finds the queries that a write invalidates in sets."""

import django
from common import URL
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

settings.configure(
    INSTALLED_APPS=["cacheops", "common"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=URL,
    CACHEOPS={"common.*": {"ops": "all", "timeout": 600, "lock": True}},
)
django.setup()


class Book(models.Model):
    shelf = models.IntegerField()
    title = models.TextField()

    class Meta:
        app_label = "common"


def read(shelf):
    """The titles on a shelf, and whether they came from the cache."""
    with CaptureQueriesContext(connection) as queries:
        return sorted(book.title for book in Book.objects.filter(shelf=shelf)), not queries


def check():
    from cacheops import invalidate_model

    with connection.schema_editor() as editor:
        editor.create_model(Book)
    Book.objects.create(shelf=1, title="a")
    Book.objects.create(shelf=2, title="b")
    assert [read(1), read(2), read(1)] == [(["a"], False), (["b"], False), (["a"], True)]
    Book.objects.create(shelf=1, title="c")
    assert [read(1), read(2)] == [(["a", "c"], False), (["b"], True)]
    invalidate_model(Book)
    assert [read(1), read(2)] == [(["a", "c"], False), (["b"], False)]
