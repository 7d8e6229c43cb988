/* The functions of the module ABI that take a variable number of arguments or a long double. Stable Rust can define
 * neither. Each converts its arguments and calls a Rust function. */

#define _GNU_SOURCE
#include <ctype.h>
#include <errno.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Enough for any long double without an exponent. */
#define NUMBER_BYTES 5120
#define LOG_LINE_BYTES 1024

void *slotward_call(void *context, const char *name, const char *format, va_list *args);
int slotward_replicate(const char *name, const char *format, va_list *args);
int slotward_hash_get(void *key, int flags, va_list *args);
int slotward_hash_set(void *key, int flags, va_list *args);
void slotward_log(void *context, const char *level, const char *text);
void *slotward_create_string(void *context, const char *bytes, size_t len);
const char *slotward_string_bytes(const void *string, size_t *len);
int slotward_reply_error(void *context, const char *text);
int slotward_reply_decimal(void *context, const char *bytes, size_t len);
void slotward_save_buffer(void *io, const char *bytes, size_t len);
void *slotward_load_string(void *io);
void slotward_free_string(void *context, void *string);

void *slotward_next_pointer(va_list *args) { return va_arg(*args, void *); }
size_t slotward_next_size(va_list *args) { return va_arg(*args, size_t); }
long long slotward_next_integer(va_list *args) { return va_arg(*args, long long); }

void *slotward_shim_call(void *context, const char *name, const char *format, ...) {
    va_list args;
    va_start(args, format);
    void *reply = slotward_call(context, name, format, &args);
    va_end(args);
    return reply;
}

int slotward_shim_replicate(void *context, const char *name, const char *format, ...) {
    (void)context;
    va_list args;
    va_start(args, format);
    int status = slotward_replicate(name, format, &args);
    va_end(args);
    return status;
}

int slotward_shim_hash_get(void *key, int flags, ...) {
    va_list args;
    va_start(args, flags);
    int status = slotward_hash_get(key, flags, &args);
    va_end(args);
    return status;
}

int slotward_shim_hash_set(void *key, int flags, ...) {
    va_list args;
    va_start(args, flags);
    int count = slotward_hash_set(key, flags, &args);
    va_end(args);
    return count;
}

void slotward_shim_log(void *context, const char *level, const char *format, ...) {
    char text[LOG_LINE_BYTES] = "";
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    slotward_log(context, level, text);
}

void *slotward_shim_create_string_printf(void *context, const char *format, ...) {
    char *text;
    va_list args;
    va_start(args, format);
    int len = vasprintf(&text, format, args);
    va_end(args);
    if (len < 0) return NULL;
    void *string = slotward_create_string(context, text, len);
    free(text);
    return string;
}

int slotward_shim_reply_error_format(void *context, const char *format, ...) {
    char *text;
    va_list args;
    va_start(args, format);
    int len = vasprintf(&text, format, args);
    va_end(args);
    if (len < 0) return slotward_reply_error(context, format);
    int status = slotward_reply_error(context, text);
    free(text);
    return status;
}

/* With is_plain, the text has no exponent and no trailing zeros. */
static size_t format_long_double(char text[NUMBER_BYTES], long double number, int is_plain) {
    size_t len = snprintf(text, NUMBER_BYTES, is_plain ? "%.17Lf" : "%.17Lg", number);
    if (is_plain && isfinite(number)) {
        while (text[len - 1] == '0') len--;
        if (text[len - 1] == '.') len--;
    }
    return len;
}

void *slotward_shim_string_from_long_double(void *context, long double number, int is_plain) {
    char text[NUMBER_BYTES];
    return slotward_create_string(context, text, format_long_double(text, number, is_plain));
}

int slotward_shim_reply_long_double(void *context, long double number) {
    char text[NUMBER_BYTES];
    return slotward_reply_decimal(context, text, format_long_double(text, number, 1));
}

int slotward_shim_string_to_long_double(const void *string, long double *result) {
    size_t len;
    char *end;
    const char *text = slotward_string_bytes(string, &len);
    errno = 0;
    long double number = strtold(text, &end);
    int is_out_of_range = errno == ERANGE && (isinf(number) || number == 0);
    if (len == 0 || isspace((unsigned char)text[0]) || end != text + len || isnan(number) || is_out_of_range) return 1;
    *result = number;
    return 0;
}

/* Stored as hexadecimal text, because the binary format differs between platforms. */
void slotward_shim_save_long_double(void *io, long double number) {
    char text[NUMBER_BYTES];
    slotward_save_buffer(io, text, snprintf(text, sizeof text, "%La", number));
}

long double slotward_shim_load_long_double(void *io) {
    void *string = slotward_load_string(io);
    long double number = strtold(slotward_string_bytes(string, NULL), NULL);
    slotward_free_string(NULL, string);
    return number;
}
