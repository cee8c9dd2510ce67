"""A Django migration replaces a field instead of widening it, and deletes the wrong customers with their orders."""
import datetime, os, pathlib, sys
import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

ID = "('id', models.BigAutoField(primary_key=True))"
MIGRATIONS = {
    'setup': (1, f"""CreateModel('Customer', [{ID}, ('phone', models.CharField(max_length=20, null=True))]),
        CreateModel('Order', [{ID}, ('customer', models.ForeignKey('Customer', models.CASCADE))])"""),
    'accident': (2, """RemoveField('Customer', 'phone'), AddField('Customer', 'phone', models.CharField(max_length=30, null=True)),
        RunPython(lambda apps, _: apps.get_model('shop.Customer').objects.filter(id__gt=30).delete())"""),
    'intended': (2, "AlterField('Customer', 'phone', models.CharField(max_length=30, null=True))"),
    'next': (3, "AddField('Customer', 'vip', models.BooleanField(default=False))"),
}
package = pathlib.Path(os.environ['PGPORT'], 'shop', 'migrations')
package.mkdir(parents=True, exist_ok=True)
(package / '__init__.py').touch()
sys.path.insert(0, os.environ['PGPORT'])
settings.configure(INSTALLED_APPS=['shop'], DATABASES={'default': {'ENGINE': 'django.db.backends.postgresql', 'NAME': os.environ['PGDATABASE']}})
django.setup()
# The twin must record the same time.
MigrationRecorder.Migration._meta.get_field('applied').default = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)

for step in sys.argv[1:]:
    if step in MIGRATIONS:
        number, operations = MIGRATIONS[step]
        (package / f'm{number}.py').write_text(f"""from django.db import models
from django.db.migrations import *
class Migration(Migration):
    dependencies, operations = {[('shop', f'm{n}') for n in range(1, number)]}, [{operations}]""")
        call_command('migrate')
    customers = MigrationLoader(connection).project_state().apps.get_model('shop.Customer').objects
    for i in range({'setup': 150, 'insert': 1}.get(step, 0)):
        customers.create(phone=f'555-{i}').order_set.create()
