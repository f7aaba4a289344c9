#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
busybox wget -q -O - http://api/cgi-bin/count
