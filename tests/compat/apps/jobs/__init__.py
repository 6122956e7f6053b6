"""A Django project with the admin site and a background worker. It knows nothing about Sluice."""
