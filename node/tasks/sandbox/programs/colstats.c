// Group-by for CSV files: counts and sums the values of one column for each value of another column.
//
//   colstats KEY_COLUMN VALUE_COLUMN   reads CSV (RFC 4180) with a header, and prints `key,rows,sum` sorted by key
//   colstats --merge                   reads such lines, and adds up those with the same key
//   colstats --mean                    does the same, but prints `key,rows,mean`
//
// `rows` counts the rows that have a value, as `count(column)` does in SQL. docs/guides/wasi.md lists the accepted forms.
//
// The total must not depend on how the input was split. So sums are exact, and the meaning of a row depends only on
// the header and the arguments, never on another row.

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

// A sum has DECIMALS digits on each side of the point, in limbs of nine digits. The lowest limb comes first.
enum { DECIMALS = 36, DIGITS = 2 * DECIMALS, LIMBS = DIGITS / 9, BASE = 1000000000 };
static const int32_t POWERS[9] = {1, 10, 100, 1000, 10000, 100000, 1000000, 10000000, 100000000};

typedef struct { char *bytes; size_t length; } Text;
// The text of a quoted field still has each of its own quotes twice.
typedef struct { Text text; int is_quoted; } Field;
// Limbs are signed, and carry only when they are printed. An input is too short to overflow them.
typedef struct { Text key; int64_t rows, limbs[LIMBS]; } Group;

// ---- Output and errors ----

static void write_all(int fd, const char *bytes, size_t length) {
    while (length > 0) {
        ssize_t written = write(fd, bytes, length);
        if (written <= 0) _Exit(1);
        bytes += written, length -= written;
    }
}

static char output[65536];
static size_t output_length;

static void put(char byte) {
    if (output_length == sizeof output) write_all(1, output, output_length), output_length = 0;
    output[output_length++] = byte;
}

static void put_string(const char *string) {
    while (*string) put(*string++);
}

static void put_number(uint64_t number) {
    if (number >= 10) put_number(number / 10);
    put('0' + number % 10);
}

// Prints the start of a text's first line, in backticks.
static void put_excerpt(Text text) {
    put('`');
    for (size_t i = 0; i < text.length && text.bytes[i] != '\n' && text.bytes[i] != '\r'; i++) {
        if (i >= 100 && (text.bytes[i] & 0xC0) != 0x80) {
            put_string("...");
            break;
        }
        if (i < 104) put(text.bytes[i]);
    }
    put('`');
}

// An error is collected in `output`, between these two calls.
static void begin_error(void) {
    output_length = 0;
    put_string("colstats: ");
}

static _Noreturn void end_error(int code, const char *rest) {
    put_string(rest), put('\n');
    write_all(2, output, output_length);
    _Exit(code);
}

static _Noreturn void fail(int code, const char *message) {
    begin_error(), end_error(code, message);
}

static void *allocated(void *memory) {
    if (!memory) fail(1, "out of memory; split the input, or raise --memory");
    return memory;
}

// ---- Records ----

// The input, its current record and its unread rest. A newline follows it, so that scanning needs no bounds check.
static char *input, *record, *next, *end;
static char separator = ',';
// Set by `read_field`.
static int has_bad_quote;

// Names the current record by its text too, because a part of a split file counts its own lines.
static void begin_record_error(void) {
    size_t line = 1;
    for (char *at = input; at < record; at++) line += *at == '\n' || (*at == '\r' && at[1] != '\n');
    begin_error();
    put_string("line "), put_number(line), put_string(" of this part, ");
    put_excerpt((Text){record, end - record}), put_string(": ");
}

static _Noreturn void fail_at_value(Text value, const char *cause) {
    begin_record_error(), put_excerpt(value), put(' '), end_error(1, cause);
}

static void read_input(void) {
    // A seekable input needs only one allocation.
    off_t start = lseek(0, 0, SEEK_CUR), size = start < 0 ? 0 : lseek(0, 0, SEEK_END);
    if (start >= 0) lseek(0, start, SEEK_SET);
    size_t length = 0, capacity = size + 65536;
    input = allocated(malloc(capacity));
    for (ssize_t count; (count = read(0, input + length, capacity - length - 1)) != 0;) {
        if (count < 0) fail(1, "cannot read stdin");
        length += count;
        if (length + 1 == capacity) input = allocated(realloc(input, capacity *= 2));
    }
    next = input, end = input + length;
    *end = '\n';

    int has_utf16_mark = length >= 2 && (memcmp(input, "\xFF\xFE", 2) == 0 || memcmp(input, "\xFE\xFF", 2) == 0);
    if (has_utf16_mark || memchr(input, 0, length < 256 ? length : 256)) {
        fail(1, "the input is UTF-16, or is not text; save it as CSV in UTF-8");
    }
}

// Moves to the next record, if there is one. Each of several joined files may start with a byte order mark.
static inline int begin_record(void) {
    for (; next < end; next++) {
        if (*next == '\xEF' && next[1] == '\xBB' && next[2] == '\xBF') next += 2;
        else if (*next != '\n' && *next != '\r') break;
    }
    record = next, has_bad_quote = 0;
    return next < end;
}

// Reads one field without the spaces around it. Returns whether the record has another field.
static inline int read_field(Field *field) {
    char *at = next, *start, *stop, own_separator = separator;
    while (*at == ' ') at++;
    if ((field->is_quoted = *at == '"')) {
        for (start = ++at; at < end && (*at != '"' || at[1] == '"');) at += *at == '"' ? 2 : 1;
        stop = at;
        if (at == end) has_bad_quote = 1;
        else at++;
        for (; *at != own_separator && *at != '\n' && *at != '\r'; at++) has_bad_quote |= *at != ' ';
    } else {
        for (start = at; *at != own_separator && ((uint8_t)*at > '\r' || (*at != '\n' && *at != '\r'));) at++;
        for (stop = at; stop > start && stop[-1] == ' ';) stop--;
    }
    field->text = (Text){start, stop - start};
    next = at + 1;
    return *at == own_separator;
}

static inline int is_named(Field field, const char *name) {
    for (size_t i = 0; i < field.text.length; i++, name++) {
        if (!*name || field.text.bytes[i] != *name) return 0;
        i += field.is_quoted && *name == '"';
    }
    return !*name;
}

// Removes the doubled quotes in place. Blanks fill the rest, so that the input keeps its number of lines.
static Text unescaped(Field field) {
    char *bytes = field.text.bytes;
    size_t length = 0;
    for (size_t i = 0; i < field.text.length; i++) {
        i += bytes[i] == '"';
        bytes[length++] = bytes[i];
    }
    memset(bytes + length, ' ', field.text.length - length);
    return (Text){bytes, length};
}

// ---- The header ----

// The names and positions of the key and the value. `--merge` has no names, and its rows are in column 1.
static char **names;
static int columns[2] = {0, 2}, column_count = 3;

// Looks for a record with both names. The titles above it, such as `sep=;`, have fewer cells or start with `#`.
static int find_header(int *is_key_seen) {
    next = input;
    for (int titles = 0, title_cells_max = 0; titles <= 100 && begin_record(); titles++) {
        int cells = 0, matches[2] = {0, 0};
        Field field;
        column_count = 0;
        for (int has_more = 1; has_more; column_count++) {
            has_more = read_field(&field);
            cells += field.text.length > 0;
            for (int i = 0; i < 2; i++) {
                if (is_named(field, names[i])) columns[i] = column_count, matches[i]++;
            }
        }
        *is_key_seen |= matches[0] > 0;

        if (matches[0] && matches[1] && !has_bad_quote) {
            if (titles > 0 && cells <= title_cells_max) {
                begin_record_error(), end_error(1, "the lines above this header may be data; remove them");
            }
            for (int i = 0; i < 2; i++) {
                if (matches[i] > 1) fail_at_value((Text){names[i], strlen(names[i])}, "names several columns; rename one");
            }
            return 1;
        }
        if (*record != '#' && cells > title_cells_max) title_cells_max = cells;
    }
    return 0;
}

static void read_header(void) {
    int is_key_seen = 0;
    for (const char *candidate = ",;\t|"; *candidate; candidate++) {
        separator = *candidate;
        if (find_header(&is_key_seen)) return;
    }

    next = input, begin_record();
    begin_error(), put_string("the header has no column named "), put_string(names[is_key_seen]);
    put_string("; the input starts with "), put_excerpt((Text){record, end - record}), end_error(1, "");
}

// ---- Numbers ----

// The decimal mark that an argument states, or 0.
static char stated_mark;

// `place` is the power of ten of the first digit. The digits may have separators between them.
typedef struct { const char *digits, *digits_end; int sign, place, has_punctuation; } Number;

static inline int is_digit(char byte) { return byte >= '0' && byte <= '9'; }

// Returns the length of the thousands separator at `at`, or 0. The last two are no-break spaces.
static int grouping_length(const char *at, char mark) {
    if (*at == (mark == '.' ? ',' : '.') || *at == ' ' || *at == '\'') return 1;
    if (at[0] == '\xC2' && at[1] == '\xA0') return 2;
    return at[0] == '\xE2' && at[1] == '\x80' && at[2] == '\xAF' ? 3 : 0;
}

// Parses a number whose decimal mark is `mark`. Returns whether all of the text is one.
static inline int parse_number(Text text, char mark, Number *number) {
    const char *at = text.bytes, *stop = at + text.length;
    *number = (Number){.sign = *at == '-' ? -1 : 1};
    if (*at == '-' || *at == '+') at++;
    number->digits = at;
    while (at < stop && is_digit(*at)) at++;
    int whole = at - number->digits, decimals = 0, exponent = 0;

    // Groups have three digits each, and the same separator.
    if (at < stop && whole >= 1 && whole <= 3 && *number->digits != '0') {
        const char *first = at;
        int length = grouping_length(at, mark);
        while (length && stop - at >= length + 3 && memcmp(at, first, length) == 0) {
            if (!is_digit(at[length]) || !is_digit(at[length + 1]) || !is_digit(at[length + 2])) return 0;
            number->has_punctuation |= *at == ',' || *at == '.';
            at += length + 3, whole += 3;
        }
    }
    if (at < stop && *at == mark) {
        for (at++; at < stop && is_digit(*at); at++) decimals++;
        number->has_punctuation = 1;
    }
    number->digits_end = at;

    if (stop - at >= 2 && (*at == 'e' || *at == 'E')) {
        int sign = *++at == '-' ? -1 : 1;
        if (*at == '-' || *at == '+') at++;
        if (at == stop) return 0;
        for (; at < stop && is_digit(*at) && exponent < 100000; at++) exponent = exponent * 10 + (*at - '0');
        exponent *= sign;
    }
    number->place = whole - 1 + exponent;
    return at == stop && whole + decimals > 0;
}

static int is_missing(Text text) {
    static const char *const WORDS[] = {"", "NA", "N/A", "NaN", "NULL"};
    for (size_t i = 0; i < sizeof WORDS / sizeof *WORDS; i++) {
        if (strlen(WORDS[i]) == text.length && strncasecmp(WORDS[i], text.bytes, text.length) == 0) return 1;
    }
    return 0;
}

// Reads a value, and returns 0 if it is missing. Files with semicolons come with either decimal mark. In the others,
// `1.500` is 1.5, so they must not have a decimal comma anywhere.
static inline int read_value(Text text, Number *number) {
    while (text.length > 0 && *text.bytes == ' ') text.bytes++, text.length--;
    while (text.length > 0 && text.bytes[text.length - 1] == ' ') text.length--;

    Number other;
    if (text.length > 0 && parse_number(text, stated_mark ? stated_mark : '.', number)) {
        if (stated_mark || !number->has_punctuation) return 1;
        int is_doubtful = separator == ';' || memchr(text.bytes, ',', text.length);
        if (!is_doubtful || !parse_number(text, ',', &other)) return 1;
        fail_at_value(text, "is ambiguous; add the argument --decimal-point or --decimal-comma");
    }
    if (names && is_missing(text)) return 0;
    if (!stated_mark && parse_number(text, ',', number)) {
        if (separator == ';') return 1;
        fail_at_value(text, "is a number only with a decimal comma; add the argument --decimal-comma, or correct it");
    }
    if (stated_mark == ',') fail_at_value(text, "is not a number with a decimal comma; correct it");
    fail_at_value(text, "is not a number; write it like 1500.25 without a unit, or leave the cell empty");
}

static inline void add_number(Group *group, Number number, Text text) {
    int place = number.place + DECIMALS;
    for (const char *at = number.digits; at < number.digits_end; at++) {
        if (!is_digit(*at)) continue;
        if (*at != '0') {
            if (place < 0 || place >= DIGITS) fail_at_value(text, "has more than 36 digits before or after the point");
            group->limbs[place / 9u] += (int64_t)(number.sign * (*at - '0')) * POWERS[place % 9u];
        }
        place--;
    }
}

static int64_t read_rows(Text text) {
    int64_t rows = 0;
    size_t i = 0;
    for (; i < text.length && i < 15 && is_digit(text.bytes[i]); i++) rows = rows * 10 + (text.bytes[i] - '0');
    if (i == 0 || i < text.length) fail_at_value(text, "is not a number of rows; give --merge and --mean the output of colstats");
    return rows;
}

// ---- Groups ----

// A hash table with linear probing. Its size is a power of two, and it is at most half full.
static Group **groups;
static size_t slots, used;

static inline Group **find(Text key) {
    uint32_t hash = 2166136261u; // FNV-1a
    for (size_t i = 0; i < key.length; i++) hash = (hash ^ (uint8_t)key.bytes[i]) * 16777619u;
    for (;; hash++) {
        Group **slot = &groups[hash & (slots - 1)];
        if (!*slot) return slot;
        if ((*slot)->key.length == key.length && memcmp((*slot)->key.bytes, key.bytes, key.length) == 0) return slot;
    }
}

static void grow(void) {
    Group **old = groups;
    size_t old_slots = slots;
    slots = slots ? slots * 2 : 1024;
    groups = allocated(calloc(slots, sizeof *groups));
    for (size_t i = 0; i < old_slots; i++) {
        if (old[i]) *find(old[i]->key) = old[i];
    }
    free(old);
}

static inline Group *group_of(Text key) {
    if (used * 2 >= slots) grow();
    Group **slot = find(key);
    if (!*slot) *slot = allocated(calloc(1, sizeof(Group))), (*slot)->key = key, used++;
    return *slot;
}

static void add_records(void) {
    while (begin_record()) {
        Field key = {0}, rows = {0}, value = {0}, field;
        int count = 0;
        size_t bytes = 0;
        for (int has_more = 1; has_more; count++) {
            has_more = read_field(&field);
            bytes += field.text.length;
            if (count == columns[0]) key = field;
            if (count == columns[1]) value = field;
            if (count == 1) rows = field;
        }

        if (has_bad_quote) {
            begin_record_error(), end_error(1, "a quote is not closed, or text follows it; write \"\" for a quote in a quoted cell");
        }
        if (bytes == 0) continue;
        // A cell too many or too few may have moved the others.
        if (count != column_count) {
            begin_record_error(), put_string("expected "), put_number(column_count), put_string(" cells, found "), put_number(count);
            end_error(1, names ? "; quote cells that contain the separator, and remove lines that are not data"
                               : "; give --merge and --mean the output of colstats");
        }
        // Joined files repeat the header.
        if (names && is_named(value, names[1]) && is_named(key, names[0])) continue;

        Number number;
        int64_t row_count = names ? 1 : read_rows(rows.text);
        int has_value = read_value(value.text, &number);
        Group *group = group_of(key.is_quoted ? unescaped(key) : key.text);
        if (!has_value) continue;
        add_number(group, number, value.text);
        if ((group->rows += row_count) >= (int64_t)BASE * 1000000) fail(1, "a key has too many rows");
    }
}

// ---- Results ----

static void put_key(Text key) {
    int needs_quotes = key.length > 0 && (key.bytes[0] == ' ' || key.bytes[key.length - 1] == ' ');
    for (size_t i = 0; i < key.length; i++) needs_quotes |= memchr(",\"\r\n", key.bytes[i], 4) != 0;
    if (needs_quotes) put('"');
    for (size_t i = 0; i < key.length; i++) {
        if (key.bytes[i] == '"') put('"');
        put(key.bytes[i]);
    }
    if (needs_quotes) put('"');
}

// Writes the digits of `sign` times the sum, lowest first. Returns what remains, which is negative if that product is.
static int64_t to_digits(const Group *group, int sign, uint8_t digits[DIGITS]) {
    int64_t carry = 0;
    memset(digits, 0, DIGITS);
    for (int i = 0; i < LIMBS; i++) {
        carry += sign * group->limbs[i];
        int32_t limb = (carry % BASE + BASE) % BASE;
        carry = (carry - limb) / BASE;
        for (int place = 9 * i; limb > 0; limb /= 10) digits[place++] = limb % 10;
    }
    return carry;
}

// Returns the place of the last digit to print. At least three decimals are printed.
static int last_place(const uint8_t digits[DIGITS]) {
    int place = 0;
    while (place < DECIMALS - 3 && digits[place] == 0) place++;
    return place;
}

// Keeps as many decimals as the sum has, and at least three significant digits. Rounds half away from zero.
static void divide(uint8_t digits[DIGITS], int64_t rows) {
    int last = last_place(digits), significant = 0, place = DIGITS;
    int64_t rest = 0;
    while (place > last || (place > 0 && significant < 3)) {
        rest = rest * 10 + digits[--place];
        digits[place] = rest / rows, rest %= rows;
        significant += significant > 0 || digits[place] > 0;
    }
    for (int carry = rest * 2 >= rows; carry; place++) {
        carry = digits[place] == 9;
        digits[place] = (digits[place] + 1) % 10;
    }
}

static void put_group(const Group *group, int is_mean) {
    uint8_t digits[DIGITS];
    int is_negative = to_digits(group, 1, digits) < 0;
    put_key(group->key), put(','), put_number(group->rows), put(',');
    if (!is_mean || group->rows > 0) {
        if (is_negative) to_digits(group, -1, digits), put('-');
        if (is_mean) divide(digits, group->rows);
        int first = DIGITS - 1;
        while (first > DECIMALS && digits[first] == 0) first--;
        for (int place = first, last = last_place(digits); place >= last; place--) {
            put('0' + digits[place]);
            if (place == DECIMALS) put('.');
        }
    }
    put('\n');
}

static void check_size(const Group *group) {
    uint8_t digits[DIGITS];
    // The top limb is far from full for all ordinary sums.
    if (group->limbs[LIMBS - 1] == 0) return;
    if (to_digits(group, 1, digits) > 0 || to_digits(group, -1, digits) > 0) {
        begin_error(), put_string("the sum of "), put_excerpt(group->key), end_error(1, " has more than 36 digits before the point");
    }
}

static int compare_keys(const void *left, const void *right) {
    Text a = (*(Group *const *)left)->key, b = (*(Group *const *)right)->key;
    int order = memcmp(a.bytes, b.bytes, a.length < b.length ? a.length : b.length);
    return order ? order : (a.length > b.length) - (a.length < b.length);
}

int main(int argc, char **argv) {
    int is_mean = argc == 2 && strcmp(argv[1], "--mean") == 0;
    int is_merge = is_mean || (argc == 2 && strcmp(argv[1], "--merge") == 0);
    if (is_merge || (argc == 4 && strcmp(argv[3], "--decimal-point") == 0)) stated_mark = '.';
    else if (argc == 4 && strcmp(argv[3], "--decimal-comma") == 0) stated_mark = ',';
    else if (argc != 3) fail(2, "usage: colstats KEY_COLUMN VALUE_COLUMN [--decimal-point | --decimal-comma] | --merge | --mean");

    read_input();
    if (!begin_record()) return 0;
    if (!is_merge) names = argv + 1, read_header();
    add_records();

    size_t count = 0;
    for (size_t i = 0; i < slots; i++) {
        if (groups[i]) check_size(groups[i]), groups[count++] = groups[i];
    }
    if (count > 0) qsort(groups, count, sizeof *groups, compare_keys);
    for (size_t i = 0; i < count; i++) put_group(groups[i], is_mean);
    write_all(1, output, output_length);
    return 0;
}
