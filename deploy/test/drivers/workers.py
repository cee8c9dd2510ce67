"""Runs the workers of one Python driver, which the first argument names. pgx/main.go describes what a client does."""

import asyncio
import os
import pathlib
import sys
import threading
import time

PAUSE = 0.2
SETTINGS = pathlib.Path("settings").read_text().strip()
STATEMENTS = os.environ["STATEMENTS"].splitlines()


def report(result):
    sys.stdout.write(f"{result}\n")
    sys.stdout.flush()


def repeat(commit, statement):
    while True:
        try:
            report(commit(statement))
        except Exception as error:
            report(repr(error))
        time.sleep(PAUSE)


def run_threads(commit):
    threads = [threading.Thread(target=repeat, args=(commit, statement)) for statement in STATEMENTS]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def run_libpq():
    import psycopg_pool

    pool = psycopg_pool.ConnectionPool(SETTINGS, open=True)

    def commit(statement):
        with pool.connection() as connection:
            return connection.execute(statement).fetchone()[0]

    run_threads(commit)


def run_sqlalchemy():
    import sqlalchemy

    names = {"sqlalchemy": sqlalchemy}
    exec(SETTINGS, names)

    def commit(statement):
        with names["engine"].begin() as connection:
            return connection.exec_driver_sql(statement).scalar_one()

    run_threads(commit)


def run_django():
    import django
    from django.conf import settings
    from django.core import signals
    from django.db import connection

    names = {}
    exec(SETTINGS, names)
    settings.configure(DATABASES=names["DATABASES"])
    django.setup()

    def commit(statement):
        signals.request_started.send(sender=None)
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
                return cursor.fetchone()[0]
        finally:
            signals.request_finished.send(sender=None)

    run_threads(commit)


async def repeat_async(pool, statement):
    while True:
        try:
            report(await pool.fetchval(statement))
        except Exception as error:
            report(repr(error))
        await asyncio.sleep(PAUSE)


async def run_asyncpg():
    import asyncpg

    pool = await asyncpg.create_pool(SETTINGS)
    await asyncio.gather(*(repeat_async(pool, statement) for statement in STATEMENTS))


match sys.argv[1]:
    case "libpq":
        run_libpq()
    case "sqlalchemy":
        run_sqlalchemy()
    case "django":
        run_django()
    case "asyncpg":
        asyncio.run(run_asyncpg())
    case other:
        sys.exit(f"unknown driver {other}")
