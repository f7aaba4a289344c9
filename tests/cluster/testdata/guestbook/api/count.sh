#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
echo "$(busybox wc -l </book/entries) guests, @SIGNATURE@"
