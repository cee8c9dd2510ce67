"""An Alembic revision adds a column, but also drops a table and its enum, and runs an UPDATE without WHERE."""
import os, pathlib, sys
import sqlalchemy as sa
from alembic import command, config

INTENDED = "op.add_column('customers', Column('country', Text, server_default='FR'))"
REVISIONS = {
    'setup': (1, """op.create_table('customers', Column('id', Integer, primary_key=True), Column('plan', Text))
    op.create_table('orders', Column('id', Integer, primary_key=True), Column('state', Enum('new', 'paid', name='state'), index=True),
        Column('customer_id', Integer, ForeignKey('customers.id')))"""),
    'accident': (2, INTENDED + """; op.drop_table('orders'); op.execute('drop type state'); op.execute("update customers set plan = 'free'")"""),
    'intended': (2, INTENDED),
    'next': (3, "op.add_column('orders', Column('note', Text))"),
}
home = pathlib.Path(os.environ['PGPORT'])
(home / 'versions').mkdir(parents=True, exist_ok=True)
(home / 'env.py').write_text("""from alembic import context
context.configure(connection=context.config.attributes['connection'])
context.run_migrations()""")

for step in sys.argv[1:]:
    with sa.create_engine('postgresql+psycopg2://').begin() as connection:
        if step in REVISIONS:
            number, body = REVISIONS[step]
            (home / 'versions' / f'r{number}.py').write_text(f"""from alembic import op
from sqlalchemy import *
revision, down_revision = 'r{number}', {f'r{number - 1}' if number > 1 else None!r}
def upgrade():
    {body}""")
            settings = config.Config(attributes={'connection': connection})
            settings.set_main_option('script_location', str(home))
            command.upgrade(settings, 'head')
        schema = sa.MetaData()
        schema.reflect(connection)
        for i in range({'setup': 150, 'insert': 1, 'next': 1}.get(step, 0)):
            customer = connection.execute(schema.tables['customers'].insert(), {'plan': f'plan {i}'}).inserted_primary_key.id
            if step != 'insert':
                connection.execute(schema.tables['orders'].insert(), {'customer_id': customer, 'state': 'paid'})
