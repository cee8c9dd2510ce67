"""Adds a column with the URL in Alembic's configuration, which interpolates percent signs."""
import os, pathlib
import psycopg
from alembic import command, config

URL = os.environ['DATABASE_URL']
command.init(config.Config('alembic.ini'), 'migrations')
pathlib.Path('migrations/versions/r1.py').write_text("""from alembic import op
from sqlalchemy import Column, Text
revision, down_revision = 'r1', None
def upgrade():
    op.add_column('orders', Column('note', Text, server_default='none'))""")
settings = config.Config('alembic.ini')
settings.set_main_option('sqlalchemy.url', URL)
command.upgrade(settings, 'head')
print(psycopg.connect(URL).execute('select count(note) from orders').fetchone()[0])
