FROM python:3.13-slim
ENV DJANGO_SETTINGS_MODULE=notes.settings PYTHONUNBUFFERED=1
RUN useradd --create-home app
WORKDIR /app

# The dependencies come first, so that a change of the code does not install them again.
COPY requirements.txt .
RUN pip install --no-cache-dir -r requirements.txt
COPY manage.py .
COPY notes notes

USER app
CMD ["gunicorn", "--bind", ":8000", "--threads", "4", "notes.wsgi"]
