import os
from urllib.parse import urlsplit

url = urlsplit(os.environ["DATABASE_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": url.path[1:],
        "HOST": url.hostname,
        "PORT": url.port,
        "USER": url.username,
        "CONN_MAX_AGE": 60,
    }
}
TASKS = {
    "default": {
        "BACKEND": "esker.django.backend.Backend",
        "QUEUES": ["default", "mails", "returns"],
        "OPTIONS": {
            "max_attempts": 20,
            "backoff_base_s": 1,
            "visibility_timeout_s": 10,
            "schedules": {"daily-report": {"task": "shop.tasks.count_orders", "schedule": "@every 1d"}},
        },
    }
}
INSTALLED_APPS = ["esker.django", "shop"]
ROOT_URLCONF = "shop.urls"
ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = "for the sample"
RELEASE = os.environ["RELEASE"]
