FROM django
ENV DJANGO_SETTINGS_MODULE=shop.settings PYTHONPATH=/app
RUN install -d -o www-data /uploads
COPY shop /app/shop
COPY version /app/
