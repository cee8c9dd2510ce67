"""Two test classes, so that the parallel runner clones its database twice."""
from django.contrib.auth.models import Group
from django.test import TestCase


class First(TestCase):
    def test_insert(self):
        Group.objects.create(name='staff')
        self.assertEqual(Group.objects.count(), 1)


class Second(First):
    pass
