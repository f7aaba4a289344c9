SECRET_KEY = "test"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
MEDIA_ROOT = "/uploads"
TIME_ZONE = None
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "OPTIONS": {"connect_timeout": 5, "tcp_user_timeout": 5000, "keepalives_idle": 5},
    }
}
