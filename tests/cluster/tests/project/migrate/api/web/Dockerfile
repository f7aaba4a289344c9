FROM pg:15
VOLUME /declared
CMD ["sleep", "1000000"]
